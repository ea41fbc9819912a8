"""Retained prompts outlast a flood, and prefetched ones are read from flash ahead of their get."""

import asyncio
import random

import pytest

import holdfast
from tests.support.client.workers import until
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
BLOCK_BYTES, PROMPT_BLOCKS = 64 << 10, 32


def keys(prompt):
    return [f"{prompt}-{block}".encode() for block in range(PROMPT_BLOCKS)]


class Prompts:
    def __init__(self, cluster, **options):
        self.space = cluster.space("kv", block_bytes=BLOCK_BYTES, create=True, **options)
        self._memory = bytearray(PROMPT_BLOCKS * BLOCK_BYTES)
        self._blocks = self.space.register(self._memory).blocks()

    def put(self, *prompts):
        for prompt in prompts:
            self._memory[:] = random.Random(prompt).randbytes(len(self._memory))
            assert self.space.put(keys(prompt), self._blocks).all_kept

    def is_intact(self, prompt):
        is_found = self.space.get(keys(prompt), self._blocks).all_hit
        return is_found and self._memory == random.Random(prompt).randbytes(len(self._memory))


@pytest.mark.parametrize("redundancy", ["single", "ec:2+1"])
def test_a_prompt_stays_until_its_last_holder_releases_it(redundancy):
    with holdfast.local(3, arena_mib=16) as local, local.connect(timeouts=PATIENT) as cluster:
        prompts = Prompts(cluster, redundancy=redundancy, force=True)
        space = prompts.space
        prompts.put(0, 1)
        assert space.retain(keys(0), 3600, "one").pinned == PROMPT_BLOCKS
        assert space.futures.retain(keys(0), 3600, "two \ud800").result().pinned == PROMPT_BLOCKS
        assert space.retain(keys("absent"), 60).pinned == 0
        asyncio.run(space.aio.release(keys(0), "one"))
        prompts.put(*range(2, 60))
        assert space.match(keys(1)) == 0
        assert space.match(keys(0)) == PROMPT_BLOCKS
        space.release(keys(0), "two \ud800")
        prompts.put(*range(60, 160))
        assert space.match(keys(0)) == 0


@pytest.mark.parametrize(
    ("seconds", "holder", "cause"),
    [
        (0, "", "release"),
        (3601, "", "3600"),
        (-1, "", "seconds"),
        ("1", "", "seconds"),
        (1, b"a", "str"),
    ],
)
def test_a_retention_out_of_range_is_refused(tcp_space, seconds, holder, cause):
    with pytest.raises(holdfast.InvalidArgument, match=cause):
        tcp_space.retain(keys(0), seconds, holder)


def test_lookups_read_from_flash_only_what_a_get_can_use():
    with holdfast.local(arena_mib=32, flash_mib=128) as local:
        with local.connect(timeouts=PATIENT) as cluster:
            Prompts(cluster).put(*range(6))
        local.restart()
        with local.connect(timeouts=PATIENT) as cluster:
            prompts = Prompts(cluster)
            space = prompts.space

            def in_memory(prompt):
                # A release finds only blocks in memory, and reads none.
                return space.release(keys(prompt)).pinned

            assert space.exists(keys(0)).count == space.touch(keys(0)).count == PROMPT_BLOCKS
            assert space.match(keys(0), prefetch=False) == PROMPT_BLOCKS
            assert space.match([*keys(1)[:10], b"absent", *keys(1)[10:]]) == 10
            assert space.prefetch([b"absent", *keys(2)]).count == PROMPT_BLOCKS
            assert space.retain(keys(3), 600).pinned == PROMPT_BLOCKS
            expected = [0, 10, PROMPT_BLOCKS, PROMPT_BLOCKS]
            until("the reads", lambda: [in_memory(prompt) for prompt in range(4)] == expected)
            assert all(prompts.is_intact(prompt) for prompt in range(6))


@pytest.mark.parametrize(("redundancy", "block_bytes"), [("mirror:2", 2048), ("ec:2+1", 4096)])
def test_used_prompts_keep_every_replica_and_chunk_and_so_survive_a_node(redundancy, block_bytes):
    # The client sends the touches of prompts as long as these at once.
    def long_keys(prompt):
        return [f"{prompt}-{block}".encode() for block in range(1024)]

    with (
        holdfast.local(3, arena_mib=16, flash_mib=0) as local,
        local.connect(timeouts=PATIENT) as cluster,
    ):
        space = cluster.space(
            "kv", block_bytes=block_bytes, redundancy=redundancy, force=True, create=True
        )
        blocks, uses = space.allocate(1024 * block_bytes).blocks(), ("get", "touch", "prefetch")
        assert all(space.put(long_keys(use), blocks).all_kept for use in uses)
        for turn in range(20):
            assert space.put(long_keys(turn), blocks).all_kept
            assert space.get(long_keys("get"), blocks).all_hit
            assert space.touch(long_keys("touch")).count == 1024
            assert space.prefetch(long_keys("prefetch")).count == 1024
        assert space.exists(long_keys(0)).count == 0
        local.data_nodes[0].stop()
        assert [space.get(long_keys(use), blocks).hits for use in uses] == [1024] * 3
