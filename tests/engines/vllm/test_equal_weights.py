"""Engines share blocks exactly if the weights in their memory are equal."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from tests.engines.vllm.vllm_stand_in import HASH_TOKENS, StandInEngine
from tests.support.engines.vllm_prompts import BLOCKS, prompt

pytestmark = pytest.mark.process
HIT = BLOCKS * HASH_TOKENS
Start = Callable[..., StandInEngine]


@pytest.fixture
def start(reach: dict[str, Any]) -> Iterator[Start]:
    """Starts an engine from the checkpoint of a version, in spaces of this test's own."""
    settings = {**reach, "space": f"t{uuid.uuid4().hex}"}

    def started(version: str, **options: Any) -> StandInEngine:
        options = {"tensors": version, **options}
        engine = stack.enter_context(StandInEngine(settings, version, **options))
        engine.until_open()
        return engine

    with ExitStack() as stack:
        yield started


def update(engine: StandInEngine, tensors: str | None) -> None:
    """Code that the connector cannot see writes the weights, and resets vLLM's own cache."""
    engine.tensors = tensors
    engine.scheduler.emptied()


def test_changed_weights_reach_no_other_engine(start: Start) -> None:
    trainer, server = start("v0"), start("v0")
    trainer.run("a", prompt())
    update(trainer, "v1")
    assert [trainer.run(name, prompt(seed=3)) for name in "bc"] == [0, HIT]
    assert trainer.run("d", prompt()) == 0
    assert (server.run("e", prompt()), server.run("f", prompt(seed=3))) == (HIT, 0)


def test_a_call_that_changes_nothing_costs_one_hashing_and_no_blocks(start: Start) -> None:
    engine, other = start("v0"), start("v0")
    running = engine.arrive("a", prompt())
    engine.compute(running, HASH_TOKENS)
    for _ in range(3):
        engine.workers[0].side.weights_changed()
        engine.scheduler.doubt()
        engine.step({})
    assert engine.hashings == 1, "an idle engine may be asleep"
    engine.compute(running)
    engine.finish(running)
    engine.until(lambda: not engine.scheduler.busy)
    assert engine.hashings == 2
    assert other.run("b", prompt()) == HIT


def test_a_running_request_stores_nothing_after_a_change(start: Start) -> None:
    engine, old, new = start("v0"), start("v0"), start("v1")
    running = engine.arrive("a", prompt())
    engine.compute(running, HASH_TOKENS - 1)
    engine.tensors = "v1"
    engine.scheduler.doubt()
    engine.compute(running)
    engine.finish(running)
    engine.until(lambda: not engine.scheduler.busy)
    assert [each.run("b", prompt()) for each in (engine, old, new)] == [0, 0, 0]


@pytest.mark.parametrize("versions", [["v0"], ["v1", "v0"]], ids=["pause", "reload"])
def test_the_weights_of_the_launch_keep_their_keys(start: Start, versions: list[str]) -> None:
    start("v0", tensors=None).run("as a release that hashes no tensors", prompt())
    engine = start("v0")
    for version in versions:
        update(engine, version)
        engine.scheduler.reset()
        assert engine.run(version, prompt()) == (HIT if version == "v0" else 0)


@pytest.mark.parametrize("replica_is_first", [False, True])
def test_a_new_replica_and_an_updated_fleet_share(start: Start, replica_is_first: bool) -> None:
    fleet = start("v0")
    first = start("v1") if replica_is_first else fleet
    update(fleet, "v1")
    first.run("a", prompt())
    second = fleet if replica_is_first else start("v1")
    assert second.run("b", prompt()) == HIT
    for engine in (first, second):
        update(engine, "v2")
    assert (second.run("c", prompt()), first.run("d", prompt())) == (0, HIT)
    assert start("v0").run("e", prompt()) == 0


def test_engines_from_equal_files_share_although_their_tensors_are_divided_differently(
    start: Start,
) -> None:
    fleet = start("v0")
    update(fleet, "v1")
    fleet.run("a", prompt())
    start("v1")
    assert start("v1", tensors="v1 on two ranks").run("b", prompt()) == HIT


def test_equal_tensors_with_another_configuration_share_nothing(start: Start) -> None:
    fleet = start("v0")
    update(fleet, "v1")
    fleet.run("a", prompt())
    assert start("v1", config="another rope").run("b", prompt()) == 0


def test_checkpoints_that_were_never_updated_stay_apart(start: Start) -> None:
    start("one id", tensors="v0").run("a", prompt())
    assert start("another id", tensors="v0").run("b", prompt()) == 0


@pytest.mark.parametrize("is_noticed_by_workers_only", [False, True])
def test_new_weights_are_shared_only_once_the_engines_own_cache_was_emptied(
    start: Start, is_noticed_by_workers_only: bool
) -> None:
    one, two = start("v0"), start("v1")
    one.run("before", prompt())
    one.tensors = "v1"
    if is_noticed_by_workers_only:
        one.workers[0].side.weights_changed()
        one.step({})
    else:
        one.scheduler.doubt()
    assert [one.run(name, prompt()) for name in "ab"] == [0, HIT]
    assert two.run("c", prompt()) == 0
    two.run("d", prompt(seed=3))
    one.scheduler.emptied()
    assert one.run("e", prompt(seed=3)) == HIT


@pytest.mark.parametrize(
    ("tensors", "settings", "unread"), [(None, {}, 1), ("v0", {"share_after_reset": False}, 0)]
)
def test_weights_that_are_not_hashed_count_as_changed(
    start: Start, tensors: str | None, settings: dict[str, Any], unread: int
) -> None:
    for name in "ab":
        engine = start("v0", **settings)
        update(engine, tensors)
        assert engine.run(name, prompt()) == 0
        assert engine.counters.total("weights_unread") == unread
    assert start("v0").run("c", prompt()) == 0
