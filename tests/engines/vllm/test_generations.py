"""Weights that change under a running engine: what the old ones made is not loaded any more, and
what the new ones make is not stored where others take it for the old ones'."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.engines.vllm.vllm_stand_in import HASH_TOKENS, StandInEngine
from tests.support.engines.checkpoints import checkpoint
from tests.support.engines.vllm_prompts import BLOCKS, prompt

_MODELS = (f"renewed-model-{number}" for number in count())


@pytest.fixture
def model() -> str:
    return next(_MODELS)


@pytest.fixture
def stored(reach: dict[str, Any], model: str) -> str:
    """The name of a model of which the blocks of `prompt()` are stored."""
    with StandInEngine(reach, model) as engine:
        engine.until_open()
        assert engine.run("stored", prompt()) == 0
    return model


def reset(engine: StandInEngine) -> None:
    """The engine is told to leave its caches behind; its workers noticed nothing."""
    engine.scheduler.reset()


def noticed(engine: StandInEngine) -> None:
    """The workers notice that their weights were replaced, and say so."""
    (worker,) = engine.workers
    worker.side.weights_changed()
    engine.scheduler.heard(worker.side.report())


Change = Callable[[StandInEngine], None]
either_way = pytest.mark.parametrize("change", [reset, noticed])


@either_way
def test_everything_is_left_behind_and_stays_for_others(
    reach: dict[str, Any], stored: str, change: Change
) -> None:
    with StandInEngine(reach, stored) as engine:
        engine.until_open()
        running = engine.arrive("b", prompt(seed=3))
        engine.compute(running, HASH_TOKENS - 1)
        change(engine)
        engine.compute(running)
        engine.finish(running)
        assert engine.run("c", prompt()) == 0
        assert engine.run("d", prompt(seed=3)) == 0, "stored though it began before the change"
        assert engine.run("e", prompt()) == BLOCKS * HASH_TOKENS
        assert engine.counters.total("generations") == 1
    with StandInEngine(reach, stored) as other:
        other.until_open()
        assert other.run("f", prompt()) == BLOCKS * HASH_TOKENS
        assert other.run("g", prompt(seed=3)) == 0


def test_the_spaces_stay_the_same_however_often_weights_change(
    reach: dict[str, Any], stored: str
) -> None:
    with StandInEngine(reach, stored) as engine:
        engine.until_open()
        spaces = set(engine.connection.space_names())
        for number, change in enumerate([reset, noticed, reset, noticed]):
            change(engine)
            assert engine.run(f"a{number}", prompt()) == 0
            assert engine.run(f"b{number}", prompt()) == BLOCKS * HASH_TOKENS
        assert set(engine.connection.space_names()) == spaces


@either_way
def test_what_was_looked_up_before_is_not_found(
    reach: dict[str, Any], stored: str, change: Change
) -> None:
    with StandInEngine(reach, stored) as engine:
        engine.until_open()
        asked, answered = engine.arrive("a", prompt()), engine.arrive("b", prompt())
        assert engine.matched(answered) == BLOCKS * HASH_TOKENS
        change(engine)
        assert engine.matched(asked) == engine.matched(answered) == 0


@either_way
def test_a_load_that_was_planned_before_fails(
    reach: dict[str, Any], stored: str, change: Change
) -> None:
    with StandInEngine(reach, stored) as engine:
        engine.until_open()
        request = engine.arrive("a", prompt())
        engine.begin_load(request, engine.matched(request))
        change(engine)
        engine.until(lambda: "a" in engine.received.requests)
        assert engine.failed == {"a"}
        assert engine.received.invalid_blocks == set(request.table[0])


@either_way
def test_a_load_that_is_under_way_fails(reach: dict[str, Any], stored: str, change: Change) -> None:
    with StandInEngine(reach, stored) as engine:
        engine.until_open()
        request = engine.arrive("a", prompt())
        engine.begin_load(request, engine.matched(request))
        step = engine.scheduler.step({}, lambda name: [], {})
        engine.workers[0].side.begin(step)
        engine.workers[0].side.load(step)
        change(engine)
        engine.until(lambda: "a" in engine.received.requests)
        assert engine.failed == {"a"}
        assert engine.received.invalid_blocks == set(request.table[0])


@either_way
def test_a_forward_that_waits_for_a_load_from_before_is_told_that_it_failed(
    reach: dict[str, Any], stored: str, change: Change
) -> None:
    with StandInEngine(reach, stored, load="sync") as engine:
        engine.until_open()
        request = engine.arrive("a", prompt())
        found = engine.matched(request)
        engine.begin_load(request, found)
        loaded = set(request.table[0])
        change(engine)
        request.num_computed_tokens = found
        engine.compute(request)
        assert engine.received.invalid_blocks == loaded


@either_way
def test_what_fills_at_the_end_of_a_request_is_given_up_if_the_change_is_heard_of_behind_it(
    reach: dict[str, Any], model: str, change: Change
) -> None:
    """vLLM ends requests before it hands on what the workers said in the same step."""
    with StandInEngine(reach, model) as engine:
        engine.until_open()
        request = engine.arrive("a", prompt(2, extra=HASH_TOKENS - 1))
        engine.compute(request)
        engine.until(lambda: not engine.scheduler.busy)
        request.tokens.append(5)
        engine.make_room(request, request.num_tokens)
        request.num_computed_tokens += 1
        engine.finish(request)
        assert engine.pool.free == engine.pool.free_at_start - 1, "held to be stored"
        change(engine)
        assert engine.pool.free == engine.pool.free_at_start
        assert engine.counters.total("save_blocks_dropped/weights_changed") == 1
        whole = [*request.tokens, 7]
        assert engine.run("b", whole) == 0
    with StandInEngine(reach, model) as other:
        other.until_open()
        assert other.run("c", whole) == 2 * HASH_TOKENS


def test_what_is_computed_before_the_schedulers_side_hears_is_not_stored(
    reach: dict[str, Any], model: str
) -> None:
    with StandInEngine(reach, model, workers=2) as engine:
        engine.until_open()
        request = engine.arrive("a", prompt())
        for worker in engine.workers:
            worker.side.weights_changed()
        engine.compute(request)
        engine.finish(request)
        engine.until(lambda: not engine.scheduler.busy)
        assert engine.counters.total("save_blocks_dropped/weights_changed") == 2 * BLOCKS
        assert engine.run("b", prompt()) == 0
    with StandInEngine(reach, model, workers=2) as other:
        other.until_open()
        assert other.run("c", prompt()) == 0


def test_blocks_of_a_save_that_was_sent_are_held_until_it_has_ended(
    reach: dict[str, Any], model: str
) -> None:
    with StandInEngine(reach, model) as engine:
        engine.until_open()
        request = engine.arrive("a", prompt())
        engine.make_room(request, request.num_tokens)
        table = [list(part) for part in request.table]
        step = engine.scheduler.step({"a": request.num_tokens}, lambda name: table, {})
        reset(engine)
        engine.finish(request)
        assert engine.pool.free == engine.pool.free_at_start - BLOCKS, "a worker may read them"
        engine.workers[0].side.begin(step)
        engine.workers[0].side.save(step)
        engine.until(lambda: not engine.scheduler.busy)
        assert engine.pool.free == engine.pool.free_at_start


def test_blocks_of_an_adapter_are_left_behind_too(
    reach: dict[str, Any], stored: str, tmp_path: Path
) -> None:
    adapter = SimpleNamespace(lora_name="a", lora_path=str(checkpoint(tmp_path / "adapter")))
    with StandInEngine(reach, stored) as engine:
        engine.until_open()
        for turn in range(3):
            assert engine.run(f"a{turn}", prompt(), lora_request=adapter) == 0
            assert engine.run(f"b{turn}", prompt(), lora_request=adapter) == BLOCKS * HASH_TOKENS
            reset(engine)
            assert engine.run(f"c{turn}", prompt()) == 0, "without the adapter"
