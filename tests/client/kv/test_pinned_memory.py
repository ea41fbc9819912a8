"""A few pinned blocks do not keep a tenant's other block sizes or files out of a node."""

import random

import pytest

import holdfast
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
SMALL_BYTES, LARGE_BYTES = 64 << 10, 2 << 20


def test_a_pin_in_every_extent_leaves_room_for_other_block_sizes_and_files():
    data = random.Random(1).randbytes(65 * SMALL_BYTES)
    with holdfast.local(arena_mib=64) as local, local.connect(timeouts=PATIENT) as cluster:
        small = cluster.space("small", block_bytes=SMALL_BYTES, create=True)
        prompts = [[f"{prompt}-{block}".encode() for block in range(64)] for prompt in range(16)]
        for number, keys in enumerate(prompts):
            with small.register(bytearray(data[number:][: 64 * SMALL_BYTES])) as region:
                assert small.put(keys, region.blocks()).all_kept
        heads = [keys[0] for keys in prompts]
        assert small.pin(heads, 600).pinned == len(heads)
        small.delete([key for keys in prompts for key in keys[1:]])

        large = cluster.space("large", block_bytes=LARGE_BYTES, create=True)
        assert large.put([b"large"], large.allocate(LARGE_BYTES).blocks()).all_kept
        volume = cluster.volume("checkpoints", create=True)
        volume.put("file", data)
        assert volume.get("file") == data

        found = bytearray(len(heads) * SMALL_BYTES)
        with small.register(found) as region:
            assert all(small.get(heads, region.blocks()).hit_mask)
        assert found == b"".join(data[number:][:SMALL_BYTES] for number in range(len(heads)))
