"""One space as an engine sees it: nothing waits, nothing raises, everything is counted."""

from __future__ import annotations

import itertools
import logging
from collections.abc import Iterator
from functools import partial
from threading import Event, Semaphore
from typing import Any

import numpy as np
import pytest

import holdfast
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.settings import EngineSettings
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines._identity.fingerprint import Fingerprint
from holdfast.errors import Closed
from holdfast.local_cluster.waiting import wait_for
from tests.support.engines.settings import region_for

BLOCK_BYTES = 1024
WAIT_S = 20.0
_numbers = itertools.count()


@pytest.fixture
def connection(reach: dict[str, Any]) -> Iterator[Connection]:
    opened = Connection(
        EngineSettings.of(reach), Counters(), logging.getLogger("tests.engines.handle")
    )
    yield opened
    opened.close()


@pytest.fixture
def handle(connection: Connection) -> SpaceHandle:
    return open_handle(connection)


def open_handle(connection: Connection) -> SpaceHandle:
    """A handle of an empty space, open."""
    fields = Fingerprint({"test": "handle", "number": next(_numbers)})
    handle = connection.open("handle", fields, BLOCK_BYTES)
    wait_for("opening of the space", lambda: handle.ready, WAIT_S)
    return handle


def rows(count: int, seed: int) -> np.ndarray[Any, Any]:
    """uint8[count, BLOCK_BYTES]: known contents."""
    return np.random.default_rng(seed).integers(0, 256, (count, BLOCK_BYTES), np.uint8)


def keys(count: int, first: int = 0) -> list[bytes]:
    """Names of blocks."""
    return [f"block-{number}".encode() for number in range(first, first + count)]


def test_what_is_put_is_found_and_read(handle: SpaceHandle, connection: Connection) -> None:
    data, place = rows(4, 1), np.zeros((4, BLOCK_BYTES), np.uint8)
    source, target = region_for(handle, data), region_for(handle, place)
    assert not handle.exists(keys(4)).outcome().good.any()
    assert handle.put(keys(3), source.blocks(indices=range(3)), 5).outcome().good.all()
    found = handle.exists(keys(4)).outcome()
    assert found.good.tolist() == [True, True, True, False]
    assert found.prefix == 3
    read = handle.get(keys(4), target.blocks()).outcome()
    assert read.good.tolist() == [True, True, True, False]
    assert np.array_equal(place[:3], data[:3])
    again = handle.put(keys(4), source.blocks()).outcome()
    assert again.good.all()
    totals = connection.counters.totals()
    assert totals["save_blocks_good"] == 7
    assert totals["load_blocks_good"] == 3
    assert totals["load_bad/absent"] == 1
    assert totals["lookup_blocks_bad"] == 5
    source.close()
    target.close()


def test_what_is_deleted_is_gone(handle: SpaceHandle) -> None:
    with region_for(handle, rows(2, 2)) as source:
        handle.put(keys(2), source.blocks()).outcome()
    assert handle.delete(keys(3)).outcome().good.all(), "what was not there is gone, too"
    assert not handle.exists(keys(2)).outcome().good.any()


def test_a_handle_is_usable_before_its_space_is_open(reach: dict[str, Any]) -> None:
    nowhere = {**reach, "address": "127.0.0.1:9"}
    connection = Connection(EngineSettings.of(nowhere), Counters())
    handle = connection.open("handle", Fingerprint({"test": "shut"}), BLOCK_BYTES)
    with region_for(handle, rows(2, 3)) as region:
        for started in (
            handle.exists(keys(2)),
            handle.get(keys(2), region.blocks()),
            handle.put(keys(2), region.blocks()),
        ):
            assert started.done()
            assert started.outcome().reasons == {"not_open": 2}
    assert connection.counters.total("save_bad/not_open") == 2
    connection.close()


def test_a_region_that_was_closed_is_a_call_that_failed(
    handle: SpaceHandle, connection: Connection
) -> None:
    region = region_for(handle, rows(2, 4))
    segments = region.blocks()
    region.close()
    outcome = handle.put(keys(2), segments).outcome()
    assert not outcome.good.any()
    assert sum(outcome.reasons.values()) == 2
    with pytest.raises(Closed):
        region.blocks()
    assert handle.exists(keys(2)).outcome().reasons == {"absent": 2}
    assert not connection.breaker.failing


def test_memory_is_free_once_a_cancelled_call_has_returned(handle: SpaceHandle) -> None:
    data = rows(64, 5)
    region = region_for(handle, data)
    started = handle.put(keys(64), region.blocks())
    started.cancel()
    assert started.done()
    region.close()
    assert len(started.outcome().good) == 64


def test_segments_of_another_size_are_refused_without_an_error(handle: SpaceHandle) -> None:
    with region_for(handle, rows(2, 6)) as region:
        outcome = handle.put(keys(4), region.blocks(BLOCK_BYTES // 2)).outcome()
    assert outcome.reasons == {"invalid_argument": 4}


def test_word_that_the_space_is_open(connection: Connection) -> None:
    heard = Event()
    fields = Fingerprint({"test": "handle", "number": next(_numbers)})
    handle = connection.open("handle", fields, BLOCK_BYTES)
    handle.when_settled(heard.set)
    assert heard.wait(WAIT_S)
    assert handle.ready
    late = Event()
    handle.when_settled(late.set)
    assert late.is_set()
    again = Semaphore(0)
    handle.whenever_settled(again.release)
    assert again.acquire(blocking=False)
    handle.detach()
    connection.reopen()
    assert again.acquire(timeout=WAIT_S)


def test_a_deleted_space_is_made_anew(
    handle: SpaceHandle, connection: Connection, engine_cluster: holdfast.LocalCluster
) -> None:
    with region_for(handle, rows(3, 7)) as source:
        assert handle.put(keys(3), source.blocks()).outcome().good.all()
    with engine_cluster.connect() as other:
        number = other.space(handle.name).number
        other.delete_space(handle.name)
        wait_for("loss of the blocks", lambda: not found(handle, keys(3)).any(), WAIT_S)
        wait_for("an answer by a new space", lambda: usable(handle), WAIT_S)
        made = other.space(handle.name)
    assert made.number != number
    assert made.fingerprint == handle.fingerprint.text
    assert not connection.breaker.failing


def test_a_space_that_is_gone_while_nobody_asks(
    engine_cluster: holdfast.LocalCluster, connection: Connection
) -> None:
    handles = [open_handle(connection) for _ in range(2)]
    with engine_cluster.connect() as other:
        for handle in handles:
            other.delete_space(handle.name)
    for handle in handles:
        wait_for("an answer by a new space", partial(usable, handle), WAIT_S)


def found(handle: SpaceHandle, names: list[bytes]) -> np.ndarray[Any, Any]:
    """bool[names]: which are stored."""
    return handle.exists(names).outcome().good


def usable(handle: SpaceHandle) -> bool:
    """Whether a block can be stored and is found then."""
    with region_for(handle, rows(1, 8)) as source:
        kept = handle.put([b"probe"], source.blocks()).outcome().good.all()
    return bool(kept and found(handle, [b"probe"]).all())
