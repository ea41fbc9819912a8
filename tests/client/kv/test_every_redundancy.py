"""What holds for every way to keep more than one node's worth of a block."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
import pytest

import holdfast
from tests.support.client.blocks import check_blocks, contents, keys, put_blocks
from tests.support.fixtures.spaces import BLOCK_BYTES


@pytest.fixture(params=["single", "mirror:2", "ec:2+1"])
def kept(
    request: pytest.FixtureRequest, cluster: holdfast.Cluster, new_name: Callable[[], str]
) -> holdfast.Space:
    """An empty space of each redundancy, over each transport."""
    return cluster.space(
        new_name(), block_bytes=BLOCK_BYTES, redundancy=request.param, create=True, force=True
    )


def test_what_was_put_is_matched_read_and_present(kept: holdfast.Space) -> None:
    put_blocks(kept, 0, 8)
    assert kept.match(keys(0, 12)) == 8
    assert kept.exists(keys(6, 4)).mask.tolist() == [True, True, False, False]
    check_blocks(kept, 0, 8)
    with kept.register(contents(4, 8, BLOCK_BYTES)) as region:
        again = kept.put(keys(4, 8), region.blocks())
    assert (again.present, again.stored) == (4, 4)
    check_blocks(kept, 0, 12)


def test_what_is_missing_is_a_miss_and_leaves_the_others(kept: holdfast.Space) -> None:
    put_blocks(kept, 0, 2)
    place = np.zeros((4, BLOCK_BYTES), np.uint8)
    with kept.register(place) as region:
        result = kept.get(keys(0, 4), region.blocks())
    assert result.hit_mask.tolist() == [True, True, False, False]
    assert result.reasons == {"absent": 2}
    assert np.array_equal(place[:2], contents(0, 2, BLOCK_BYTES))


def test_what_was_deleted_is_gone_and_can_be_put_again(kept: holdfast.Space) -> None:
    put_blocks(kept, 0, 4)
    kept.delete(keys(1, 1))
    assert kept.exists(keys(0, 4)).mask.tolist() == [True, False, True, True]
    put_blocks(kept, 1, 1)
    check_blocks(kept, 0, 4)


def test_pinned_blocks_are_those_that_are_there(kept: holdfast.Space) -> None:
    put_blocks(kept, 0, 2)
    assert kept.pin(keys(0, 3), 1.0).mask_of(holdfast.Status.HIT).tolist() == [True, True, False]
