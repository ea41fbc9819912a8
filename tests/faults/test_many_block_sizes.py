"""Blocks on flash can be read although there are far more block sizes than extents of memory."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import Literal

import numpy as np
import pytest

import holdfast
from holdfast import Status
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.blocks import contents, keys
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.timeout(600)]

SIZES = 96
BLOCKS = 2
"""Blocks in each space."""


def block_bytes_of(number: int) -> int:
    """Sizes from 1 KB to about 200 KB, so that some slots are whole pages and some are not."""
    return 1000 + number * (200_000 // SIZES)


def is_stored(space: holdfast.Space, number: int) -> bool:
    first = number * BLOCKS
    with space.register(contents(first, BLOCKS, space.block_bytes)) as region:
        return space.put(keys(first, BLOCKS), region.blocks()).kept == BLOCKS


@pytest.fixture(scope="module")
def filled(daemons) -> Iterator[holdfast.LocalCluster]:
    """One node with four extents whose flash holds a durable space of each size."""
    with holdfast.local(data_nodes=1, arena_mib=64, flash_mib=512) as running:
        with running.connect(timeouts=PATIENT) as cluster:
            for number in range(SIZES):
                space = cluster.space(
                    f"size-{number}", block_bytes=block_bytes_of(number), redundancy="single",
                    storage_class="durable", create=True, force=True,
                )  # fmt: skip
                wait_for("a stored put", partial(is_stored, space, number), 60)
        yield running


@pytest.mark.variations
@pytest.mark.parametrize("at_once", [1, SIZES])
@pytest.mark.parametrize("transport", ["tcp", "shm"])
def test_every_stored_block_is_a_hit(
    filled: holdfast.LocalCluster, transport: Literal["tcp", "shm"], at_once: int
) -> None:
    statuses: Counter[str] = Counter()
    places = [np.zeros((BLOCKS, block_bytes_of(number)), np.uint8) for number in range(SIZES)]
    with filled.connect(transport=transport, timeouts=PATIENT) as cluster, ExitStack() as stack:
        spaces = [cluster.space(f"size-{number}") for number in range(SIZES)]
        regions = [
            stack.enter_context(space.register(place))
            for space, place in zip(spaces, places, strict=True)
        ]
        for first in range(0, SIZES, at_once):
            calls = [
                spaces[number].futures.get(keys(number * BLOCKS, BLOCKS), regions[number].blocks())
                for number in range(first, first + at_once)
            ]
            statuses.update(Status(raw).name for call in calls for raw in call.result().raw)
    assert statuses == {"HIT": SIZES * BLOCKS}
    for number, place in enumerate(places):
        assert np.array_equal(place, contents(number * BLOCKS, BLOCKS, block_bytes_of(number)))
