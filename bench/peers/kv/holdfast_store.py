"""Holdfast with its default settings: blocking calls and verified checksums."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from typing import Literal

import holdfast
from bench.peers.kv.store import CAPACITY_BYTES, Buffer


class HoldfastTcp:
    """One data node over TCP. Every call builds its own segment list, as a user's does."""

    transport: Literal["tcp", "auto"] = "tcp"
    data_nodes = 1
    redundancy = "single"
    arena_bytes = CAPACITY_BYTES

    def __init__(self, source: Buffer, destination: Buffer) -> None:
        self._stack = ExitStack()
        layout = holdfast.LocalLayout(data_nodes=self.data_nodes, arena_mib=self.arena_bytes >> 20)
        local = self._stack.enter_context(holdfast.LocalCluster(layout))
        cluster = self._stack.enter_context(local.connect(transport=self.transport))
        self._space = cluster.space(
            "peers", block_bytes=source.block_bytes, redundancy=self.redundancy, create=True
        )
        self._source = self._space.register(source.array)
        self._destination = self._space.register(destination.array)

    def key(self, number: int) -> bytes:
        return b"block/%016d" % number

    def put(self, keys: Sequence[bytes], blocks: Sequence[int]) -> None:
        result = self._space.put(keys, self._source.blocks(indices=blocks))
        if result.stored != len(keys):
            raise RuntimeError(f"put failed: {result}")

    def get(self, keys: Sequence[bytes], blocks: Sequence[int]) -> None:
        result = self._space.get(keys, self._destination.blocks(indices=blocks))
        if not result.all_hit:
            raise RuntimeError(f"get failed: {result}")

    def delete(self, keys: Sequence[bytes]) -> None:
        self._space.delete(keys)

    def close(self) -> None:
        self._stack.close()


class HoldfastSameHost(HoldfastTcp):
    """With the transport that a client chooses by itself on the data node's host."""

    transport = "auto"


class HoldfastErasureCoded(HoldfastTcp):
    """With the engines' default redundancy, which is ec:4+2 on six data nodes."""

    data_nodes = 6
    redundancy = "auto"
    arena_bytes = CAPACITY_BYTES // 4  # Each node holds a quarter of every block.
