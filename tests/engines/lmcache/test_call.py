"""How a batch of LMCache's becomes calls."""

from __future__ import annotations

import mmap
from collections.abc import Sequence
from typing import Any, cast

import numpy as np
import pytest

from holdfast.engines.lmcache.batch import Batch, Kind
from holdfast.engines.lmcache.dispatcher import Call
from holdfast.engines.lmcache.object_name import ObjectName
from holdfast.engines.lmcache.spaces import Shelf
from holdfast.engines.lmcache.span import ObjectSize
from tests.support.engines.lmcache_caller import keys

MIB = 1 << 20
POOL_BYTES = 3 << 30


@pytest.fixture(scope="module")
def pool() -> memoryview:
    """Addresses only: no page of it is ever touched."""
    return memoryview(mmap.mmap(-1, POOL_BYTES, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS))


def cut(views: Sequence[memoryview]) -> list[Call]:
    """The calls of a batch with these views, all of one size."""
    names = [ObjectName.parse(key) for key in keys("model", len(views))]
    batch = Batch(1, Kind.LOAD, names, views, 0.0, lambda *_: None)
    shelf = Shelf(cast(Any, None), ObjectSize.of(views[0].nbytes))
    calls = list(Call.cut(batch, shelf, range(len(views))))
    assert sorted(index for call in calls for index in call.indices) == list(range(len(views)))
    return calls


def test_views_scattered_over_a_pool_stay_in_one_call(pool: memoryview) -> None:
    places = np.random.default_rng(1).permutation(POOL_BYTES // MIB)[:64] * MIB
    assert len(cut([pool[at : at + MIB] for at in places.tolist()])) == 1


def test_interleaved_ranks_are_saved_in_runs_of_consecutive_positions(pool: memoryview) -> None:
    names = [ObjectName.parse(key) for key in keys("model", 12)]
    batch = Batch(1, Kind.SAVE, names, [pool[: 16 * MIB]] * 12, 0.0, lambda *_: None)
    shelf = Shelf(cast(Any, None), ObjectSize.of(16 * MIB))
    calls = Call.cut_save(batch, shelf, range(12), [10 + at // 2 for at in range(12)])
    assert [(call.first_position, call.indices) for call in calls] == [
        (10, [0, 2, 4, 6]),
        (10, [1, 3, 5, 7]),
        (14, [8, 10]),
        (14, [9, 11]),
    ]


def test_the_head_of_a_prefix_is_in_the_first_calls(pool: memoryview) -> None:
    size = 16 * MIB
    calls = cut([pool[at * size : (at + 1) * size] for at in reversed(range(12))])
    assert [set(call.indices) for call in calls] == [{0, 1, 2, 3}, {4, 5, 6, 7}, {8, 9, 10, 11}]
