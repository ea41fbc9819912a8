"""The secondary tier against a real cluster, driven as an engine's scheduler drives it."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import numpy.typing as npt
import pytest

import holdfast
from holdfast.engines.vllm_tier.lookup_cache import LookupState
from holdfast.engines.vllm_tier.rows import RowShape
from holdfast.local_cluster.waiting import wait_for
from tests.support.engines.settings import settings_for
from tests.support.engines.tier_scheduler import SHAPE, WAIT_S, Scheduler

SOON_S = 15.0
"""Longest time of what must not wait for the cluster."""
_numbers = itertools.count()
Start = Callable[..., Scheduler]


@pytest.fixture
def start(reach: dict[str, Any]) -> Iterator[Start]:
    """Starts engines of one model, each with its own memory, and ends them."""
    model = f"model-{next(_numbers)}"
    started: list[Scheduler] = []

    def begin(settings: dict[str, Any] | None = None, **options: Any) -> Scheduler:
        chosen = {"model": model, **options}
        started.append(Scheduler({**reach, **(settings or {})}, **chosen))
        return started[-1]

    yield begin
    for scheduler in started:
        scheduler.close()


def keys(count: int, first: int = 0, group: int = 0) -> list[bytes]:
    """Names of blocks that follow each other in one group: position, then the group."""
    return [
        b"%04d" % position + b"hash" * 7 + group.to_bytes(4, "big")
        for position in range(first, first + count)
    ]


def fill(scheduler: Scheduler, seed: int) -> npt.NDArray[np.uint8]:
    """Writes known bytes over all rows; answers a copy."""
    random = np.random.default_rng(seed)
    scheduler.memory[:] = random.integers(0, 256, scheduler.memory.shape, np.uint8)
    return scheduler.memory.copy()


# ---------------------------------------------------------------------------- store and load


def test_a_request_counts_once_with_its_whole_prompt(start: Start, prompts) -> None:
    engine, names = start(), keys(6)
    engine.save(names[:4], [0, 1, 2, 3])
    for request in ("a", "b", "b"):
        engine.tier.lookup(names[1], request, [*names, *keys(6, group=1)])
        engine.tier.end_step()
    wait_for("the counts", lambda: len(prompts.counts) == 2, WAIT_S)
    assert prompts.counts == [(4, 6), (4, 6)] and prompts.sampled == [6, 6]


@pytest.mark.parametrize("transport", ["tcp", "shm"])
def test_what_one_engine_stores_a_fresh_one_loads(start: Start, transport: str) -> None:
    first = start({"transport": transport})
    data = fill(first, 1)
    names = keys(5) + keys(3, group=1)
    where = [9, 3, 4, 30, 0, 7, 8, 31]
    assert not first.save(names, where).bad

    second = start({"transport": transport})
    assert second.look([*names, *keys(1, first=5)]) == [LookupState.HIT] * 8 + [LookupState.MISS]
    before = fill(second, 2)
    into = [1, 2, 3, 4, 5, 20, 21, 22]
    end = second.load(names, into)
    assert set(end.good) == set(names)
    used = SHAPE.used_bytes
    assert np.array_equal(second.memory[into, :used], data[where, :used])
    # What lies behind the used bytes of a row, and other rows, are nobody's business.
    assert np.array_equal(second.memory[into, used:], before[into, used:])
    others = [row for row in range(32) if row not in into]
    assert np.array_equal(second.memory[others], before[others])
    assert second.counted("load_bytes") == 8 * used


def test_leading_hits_are_prefetched_and_a_first_save_touches_its_prefix(start, advice):
    engine, names = start(), keys(7)
    engine.save([*names[:2], names[3], *keys(2, group=1)], range(5), "earlier")
    engine.look([*names[:4], *keys(2, group=1)])
    assert advice.keys("prefetch") == names[:2]
    for job in (5, 6):
        engine.tier.save(job, "later", [names[job]], [job], [0], [job], lambda: names[:5])
    assert advice.keys("touch") == names[:5]


def test_groups_do_not_mix(start: Start) -> None:
    scheduler = start()
    data = fill(scheduler, 3)
    scheduler.save(keys(1, group=0) + keys(1, group=256), [0, 1])
    assert not scheduler.load(keys(1, group=256) + keys(1, group=0), [2, 3]).bad
    used = SHAPE.used_bytes
    assert np.array_equal(scheduler.memory[2:4, :used], data[[1, 0], :used])
    assert scheduler.look(keys(1, group=1)) == [LookupState.MISS]


def test_a_row_larger_than_a_block_may_be_travels_in_parts(start: Start) -> None:
    shape = RowShape(row_bytes=17 << 20, used_bytes=(17 << 20) - 4000)
    assert shape.parts == 2
    first = start(shape=shape, rows=4)
    data = fill(first, 4)
    assert not first.save(keys(2), [3, 0]).bad
    second = start(shape=shape, rows=2)
    assert second.look(keys(3)) == [LookupState.HIT, LookupState.HIT, LookupState.MISS]
    assert not second.load(keys(2), [0, 1]).bad
    used = shape.used_bytes
    assert np.array_equal(second.memory[:, :used], data[[3, 0], :used])


def test_other_weights_share_nothing(start: Start) -> None:
    first = start()
    first.save(keys(2), [0, 1])
    assert start(model=f"model-{next(_numbers)}").look(keys(2)) == [LookupState.MISS] * 2
    assert start().look(keys(2)) == [LookupState.HIT] * 2


# ---------------------------------------------------------------------------- lookups


def test_a_lookup_answers_later_until_the_cluster_has(start: Start) -> None:
    scheduler = start()
    scheduler.wait_until_open()
    scheduler.tier.request_began("a")
    assert [scheduler.tier.lookup(key, "a") for key in keys(3)] == [LookupState.LATER] * 3
    scheduler.tier.end_step()
    assert scheduler.look(keys(3), "a") == [LookupState.MISS] * 3
    # A key that is known is not asked for again.
    assert scheduler.counted("lookup_bad/absent") == 3


def test_what_was_stored_since_is_found_by_the_next_request(start: Start) -> None:
    scheduler = start()
    assert scheduler.look(keys(1)) == [LookupState.MISS]
    scheduler.save(keys(1), [0])
    assert scheduler.look(keys(1)) == [LookupState.HIT]


def test_what_another_engine_stored_is_found_when_answers_are_old(start: Start) -> None:
    scheduler = start({"lookup_life_ms": 1})
    assert scheduler.look(keys(1)) == [LookupState.MISS]
    start().save(keys(1), [0])
    wait_for("a hit", lambda: scheduler.look(keys(1)) == [LookupState.HIT], WAIT_S)


def test_a_block_that_was_lost_is_a_miss_and_not_offered_again(start: Start) -> None:
    scheduler = start()
    scheduler.save(keys(3), [0, 1, 2])
    scheduler.tier.request_began("a")
    assert scheduler.look(keys(3), "b") == [LookupState.HIT] * 3
    handle = scheduler.handle
    assert handle is not None
    handle.delete([keys(3)[1]]).outcome()
    end = scheduler.load(keys(3), [3, 4, 5])
    assert end.good == (keys(3)[0], keys(3)[2])
    assert end.bad == (keys(3)[1],)
    for _ in range(3):
        assert scheduler.look(keys(3), "a") == [LookupState.HIT, LookupState.MISS, LookupState.HIT]


def test_more_keys_than_may_be_remembered_are_misses(start: Start) -> None:
    scheduler = start({"lookup_keys_max": 1024})
    scheduler.wait_until_open()
    found = scheduler.look(keys(1030))
    assert found == [LookupState.MISS] * 1030
    assert scheduler.counted("lookup_bad/no_room") >= 6
    assert scheduler.counted("lookup_bad/absent") == 1024


# ---------------------------------------------------------------------------- bounds


def test_what_does_not_fit_is_dropped_from_the_tail_of_the_prefix(start: Start) -> None:
    # Half of 32 rows may be on their way at once.
    scheduler = start()
    scheduler.wait_until_open()
    names = keys(30)
    shuffled = [names[place] for place in np.random.default_rng(5).permutation(30)]
    end = scheduler.end_of(scheduler.start_save(shuffled, range(30)))
    fits = 32 * SHAPE.row_bytes // 2 // SHAPE.used_bytes
    assert set(end.good) == set(names[:fits])
    assert set(end.bad) == set(names[fits:])
    assert scheduler.counted("save_bad/no_room") == 30 - fits
    assert scheduler.look(names) == [LookupState.HIT] * fits + [LookupState.MISS] * (30 - fits)


def test_nothing_is_stored_behind_a_hole_for_as_long_as_the_request_lives(start: Start) -> None:
    scheduler = start()
    first, rest = keys(30), keys(4, first=30)
    dropped = scheduler.save(first, range(30)).bad
    assert dropped
    assert scheduler.save(rest, range(4)).bad == tuple(rest)
    assert scheduler.counted("save_bad/behind_hole") == 4
    assert scheduler.counted("save_bad/no_room") == len(dropped)
    # Another request may have found the hole filled, and so may a later one of the same name.
    assert not scheduler.save(rest[:2], range(2), "other").bad
    scheduler.tier.request_ended("request")
    assert not scheduler.save(rest[2:], range(2)).bad


def test_loads_beyond_the_bound_wait_for_their_turn(start: Start) -> None:
    shape = RowShape(row_bytes=1 << 18, used_bytes=1 << 18)
    settings = {"load_bytes_max": 1 << 20, "save_bytes_max": 1 << 30}
    scheduler = start(settings, rows=64, shape=shape)
    data = fill(scheduler, 6)
    for first in range(0, 32, 8):
        assert not scheduler.save(keys(8, first), range(first, first + 8)).bad
    scheduler.memory[:] = 0
    assert not scheduler.load(keys(32), range(32)).bad
    assert np.array_equal(scheduler.memory[:32], data[:32])


# ---------------------------------------------------------------------------- resets


def test_after_a_reset_nothing_old_is_found(start: Start) -> None:
    scheduler = start()
    data = fill(scheduler, 7)
    scheduler.save(keys(2), [0, 1])
    job = scheduler.start_save(keys(1, first=2), [2])
    scheduler.tier.drain()
    assert scheduler.end_of(job).good == (keys(1, first=2)[0],)
    assert scheduler.look(keys(3)) == [LookupState.MISS] * 3
    # Other weights now: what is stored from here on is this engine's own.
    data = fill(scheduler, 8)
    scheduler.save(keys(2), [4, 5])
    assert scheduler.look(keys(2)) == [LookupState.HIT] * 2
    assert not scheduler.load(keys(2), [0, 1]).bad
    used = SHAPE.used_bytes
    assert np.array_equal(scheduler.memory[:2, :used], data[4:6, :used])
    fresh = start()
    fresh.load(keys(2), [0, 1])
    assert not np.array_equal(fresh.memory[:2, :used], data[4:6, :used])


def test_blocks_outlive_a_reset_where_that_is_set_but_no_change_of_weights(start: Start) -> None:
    scheduler = start({"keep_on_reset": True})
    scheduler.save(keys(2), [0, 1])
    scheduler.tier.drain()
    assert scheduler.look(keys(2)) == [LookupState.HIT] * 2
    scheduler.tier.weights_changed()
    assert scheduler.look(keys(2)) == [LookupState.MISS] * 2


@pytest.mark.parametrize(
    ("events", "weights", "settings", "answer"),
    [
        ("update reset", "new", {}, LookupState.HIT),
        ("use update reset", "new", {}, LookupState.HIT),
        ("use reset update", "new", {}, LookupState.HIT),
        ("reset use update", "new", {}, LookupState.MISS),
        ("use update failed_reset", "new", {}, LookupState.MISS),
        ("update reset", "other", {}, LookupState.MISS),
        ("update reset", "new", {"share_after_reset": False}, LookupState.MISS),
    ],
)
def test_replicas_share_once_all_their_kv_is_of_equal_weights(
    start: Start, events: str, weights: str, settings: dict[str, Any], answer: LookupState
) -> None:
    writer, reader = start(tensors="first"), start(settings, tensors="first")
    writer.tensors = "new"
    writer.tier.drain()
    writer.save(keys(1), [0])
    for event in events.split():
        if event == "use":
            reader.look(keys(1, first=9))
        elif event == "update":
            reader.tensors = weights
            reader.tier.weights_changed()
        else:
            reader.tier.drain()
        if event == "reset":
            reader.tier.weights.emptied()
    assert reader.look(keys(1)) == [answer]


def test_a_reset_keeps_the_blocks_only_of_unchanged_weights(start: Start) -> None:
    scheduler = start(tensors="first")
    scheduler.save(keys(2), [0, 1])
    for tensors, found in (("first", LookupState.HIT), ("new", LookupState.MISS)):
        scheduler.tensors = tensors
        scheduler.tier.drain()
        assert scheduler.look(keys(2)) == [found] * 2


def test_a_drain_tells_of_every_job_and_leaves_the_memory_alone(start: Start) -> None:
    scheduler = start()
    fill(scheduler, 9)
    scheduler.save(keys(8), range(8))
    jobs = [scheduler.start_load(keys(8), range(first, first + 8)) for first in (8, 16, 24)]
    scheduler.tier.drain()
    scheduler.memory[:] = 1
    ends = scheduler.tier.finished()
    assert [end.job for end in ends] == jobs
    assert all(len(end.good) + len(end.bad) == 8 for end in ends)
    assert scheduler.tier.finished() == []
    assert (scheduler.memory == 1).all()


# ---------------------------------------------------------------------------- no cluster


def test_without_a_cluster_nothing_waits_and_nothing_raises(start_alone: Start) -> None:
    scheduler = start_alone({"start_wait_ms": 0})
    began = time.monotonic()
    assert scheduler.look(keys(4)) == [LookupState.MISS] * 4
    assert scheduler.end_of(scheduler.start_save(keys(4), range(4))).bad == tuple(keys(4))
    assert scheduler.end_of(scheduler.start_load(keys(4), range(4))).bad == tuple(keys(4))
    scheduler.tier.drain()
    assert time.monotonic() - began < SOON_S
    assert scheduler.counted("lookup_bad/not_open") >= 4


def test_what_follows_a_save_that_failed_is_left_out_until_a_reset(start_alone: Start) -> None:
    scheduler = start_alone({"start_wait_ms": 0})
    for first in (2, 4, 0):
        names = keys(2, first=first)
        assert scheduler.end_of(scheduler.start_save(names, range(2))).bad == tuple(names)
    assert scheduler.counted("save_bad/behind_hole") == 2
    assert scheduler.counted("save_bad/not_open") == 4, "what lies before the hole is tried"
    scheduler.tier.drain()
    scheduler.end_of(scheduler.start_save(keys(2), range(2)))
    assert scheduler.counted("save_bad/not_open") == 6


def test_first_requests_wait_for_the_space_for_a_bounded_time(start_alone: Start) -> None:
    scheduler = start_alone({"start_wait_ms": 300})
    scheduler.tier.request_began("a")
    assert scheduler.tier.lookup(keys(1)[0], "a") is LookupState.LATER
    assert scheduler.look(keys(1), "a") == [LookupState.MISS]
    assert scheduler.look(keys(1), "b") == [LookupState.MISS]


@pytest.fixture
def start_alone(nowhere: dict[str, Any]) -> Iterator[Start]:
    """Starts engines whose cluster is not there."""
    started: list[Scheduler] = []

    def begin(settings: dict[str, Any], **options: Any) -> Scheduler:
        started.append(Scheduler({**nowhere, **settings}, "model", **options))
        return started[-1]

    yield begin
    for scheduler in started:
        scheduler.close()


@pytest.mark.process
def test_a_node_that_stands_still_costs_a_deadline_and_then_nothing() -> None:
    with holdfast.local(arena_mib=32) as own:
        settings = {
            **settings_for(own),
            "lookup_deadline_ms": 200,
            "load_deadline_ms": 2_000,
            "save_deadline_ms": 2_000,
            "lookup_life_ms": 1,
            "keep_on_reset": True,
        }
        scheduler = Scheduler(settings, "model")
        scheduler.save(keys(4), range(4))
        own.data_nodes[0].pause()
        began = time.monotonic()
        assert scheduler.load(keys(4), range(4, 8)).bad == tuple(keys(4))
        scheduler.start_save(keys(4, first=4), range(8, 12))
        scheduler.tier.drain()
        assert len(scheduler.tier.finished()) == 1
        assert time.monotonic() - began < SOON_S

        def paused() -> bool:
            scheduler.look(keys(2))
            return scheduler.connection.breaker.failing

        wait_for("a pause", paused, WAIT_S)
        own.data_nodes[0].resume()
        wait_for("hits", lambda: scheduler.look(keys(4)) == [LookupState.HIT] * 4, WAIT_S)
        assert not scheduler.load(keys(4), range(4, 8)).bad
        scheduler.close()
