"""Large moves in pieces, on a real cluster."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest

from holdfast._memory.segments import Segments
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.pending_call import PendingCall
from holdfast.engines._core.settings import EngineSettings
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines._identity.fingerprint import Fingerprint
from holdfast.engines.vllm.worker.kv_memory import Pieces
from holdfast_kvstore.segments import Plane
from tests.support.engines.settings import region_for

BLOCK = 4096
PER_PIECE = 4


@pytest.fixture
def handle(reach: dict[str, Any], request: pytest.FixtureRequest) -> Iterator[SpaceHandle]:
    connection = Connection(EngineSettings.of(reach), Counters())
    opened = connection.open("pieces", Fingerprint({"test": request.node.name}), BLOCK)
    until = time.monotonic() + 30.0
    while not opened.ready:
        assert time.monotonic() < until
    yield opened
    connection.close()


def starts(
    call: Callable[[list[bytes], Segments], PendingCall], plane: Plane, pieces: int
) -> list[tuple[int, Callable[[], PendingCall]]]:
    def start(first: int) -> PendingCall:
        places = range(first, first + PER_PIECE)
        return call([f"k{place}".encode() for place in places], Segments.paged([plane], places))

    return [
        (PER_PIECE, lambda first=first: start(first))  # type: ignore[misc]
        for first in range(0, pieces * PER_PIECE, PER_PIECE)
    ]


def test_all_pieces_come_and_go_without_anybody_looking(handle: SpaceHandle) -> None:
    written = np.random.default_rng(7).integers(0, 256, 24 * BLOCK).astype(np.uint8)
    region = region_for(handle, written)
    saved = Pieces(starts(handle.put, Plane(region, 0, BLOCK, BLOCK), 6))
    until = time.monotonic() + 30.0
    while not saved.done():
        assert time.monotonic() < until
    assert saved.outcome().good.all() and len(saved.outcome().good) == 24
    read = np.zeros(24 * BLOCK, np.uint8)
    loaded = Pieces(
        starts(handle.get, Plane(region_for(handle, read), 0, BLOCK, BLOCK), 6)
    ).outcome()
    assert loaded.good.all() and loaded.prefix == 24
    assert np.array_equal(read, written)


def test_the_first_piece_that_fails_ends_it(handle: SpaceHandle) -> None:
    memory = np.zeros(24 * BLOCK, np.uint8)
    plane = Plane(region_for(handle, memory), 0, BLOCK, BLOCK)
    assert Pieces(starts(handle.put, plane, 2)).outcome().good.all()
    outcome = Pieces(starts(handle.get, plane, 6)).outcome()
    assert outcome.prefix == 8
    tried = outcome.reasons["absent"]
    assert tried in (4, 8) and outcome.reasons["not_tried"] == 16 - tried


def test_cancelled_pieces_begin_no_more(handle: SpaceHandle) -> None:
    memory = np.zeros(24 * BLOCK, np.uint8)
    moving = Pieces(starts(handle.put, Plane(region_for(handle, memory), 0, BLOCK, BLOCK), 6))
    moving.cancel()
    outcome = moving.outcome()
    assert moving.done() and outcome.reasons.get("not_tried", 0) + len(outcome.good) >= 24
