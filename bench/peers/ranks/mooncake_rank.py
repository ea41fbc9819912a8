"""Mooncake Store through the host's real client, whose hot cache the ranks share."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence

import numpy as np
from mooncake.store import MooncakeDistributedStore, MooncakeHostMemAllocator

from bench.peers.ranks.worker import BLOCK_BYTES, BLOCKS, PROMPT_BYTES, RANKS, KvRank, Place

_STAGING_BYTES = 16 << 20


class MooncakeRank(KvRank):
    """A dummy client. Its blocks are contiguous, and lie in memory that the real client maps."""

    def __init__(self, place: Place) -> None:
        self._store, self._allocator = MooncakeDistributedStore(), MooncakeHostMemAllocator()
        self._base = self._allocator.alloc(PROMPT_BYTES)
        code = self._store.setup_dummy(PROMPT_BYTES, _STAGING_BYTES, place.settings["address"])
        if code or (code := self._store.register_buffer(self._base, PROMPT_BYTES)):
            raise RuntimeError(f"Mooncake's setup failed with code {code}")
        memory = (ctypes.c_uint8 * PROMPT_BYTES).from_address(self._base)
        super().__init__(place, np.frombuffer(memory, np.uint8))

    def save(self, prompt: int) -> None:
        if any(codes := self._store.batch_put_from(*self._batch(prompt, range(BLOCKS)))):
            raise RuntimeError(f"batch_put_from failed: {codes}")

    def load(self, prompt: int) -> None:
        """The order is rotated by the rank, as in vLLM's connector for Mooncake."""
        share = BLOCKS // RANKS if self.place.settings["in_shares"] else 1
        order = np.roll(range(BLOCKS), -self.place.rank * share).tolist()
        if self.place.settings["in_shares"]:
            # The hot cache does not join concurrent misses, so each rank first fetches its share.
            self._get(prompt, order[:share])
            self.place.barrier.wait()
            order = order[share:]
        self._get(prompt, order)

    def _get(self, prompt: int, blocks: Sequence[int]) -> None:
        keys, addresses, sizes = self._batch(prompt, blocks)
        if (read := self._store.batch_get_into(keys, addresses, sizes)) != sizes:
            raise RuntimeError(f"batch_get_into failed: {read}")

    def _batch(self, prompt: int, blocks: Sequence[int]) -> tuple[list[str], list[int], list[int]]:
        addresses = [self._base + block * BLOCK_BYTES for block in blocks]
        return [f"{prompt}/{block}" for block in blocks], addresses, [BLOCK_BYTES] * len(blocks)
