"""Holdfast as vLLM's connector uses it, with the engines' default settings."""

from __future__ import annotations

from threading import Event

import numpy as np

from bench.peers.ranks.worker import (
    BLOCK_BYTES,
    BLOCKS,
    LAYERS,
    PAGE_BYTES,
    PROMPT_BYTES,
    RANKS,
    TIMEOUT_S,
    KvRank,
    Place,
)
from holdfast import Region
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.settings import EngineSettings
from holdfast.engines._core.space_handle import CLOSE_S
from holdfast.engines._identity.fingerprint import Fingerprint
from holdfast.engines.vllm.step import Blocks
from holdfast.engines.vllm.worker.kv_memory import HostMemory, Moving, Page


class HoldfastRank(KvRank):
    """Each block is scattered over one page of every layer. The settings are an engine's."""

    def __init__(self, place: Place) -> None:
        super().__init__(place, np.empty(PROMPT_BYTES, np.uint8))
        pages = [
            Page(0, layer * BLOCKS * PAGE_BYTES, PAGE_BYTES, PAGE_BYTES) for layer in range(LAYERS)
        ]
        self._memory = HostMemory({0: Region.of_buffer(self.cache, 1, CLOSE_S)}, {0: pages})
        connection = Connection(EngineSettings.of(place.settings), Counters())
        connection.will_use(self._memory.regions)
        fingerprint, settled = Fingerprint({"model": "mla"}), Event()
        self._handle = connection.open("ranks", fingerprint, BLOCK_BYTES, readers=RANKS)
        self._handle.when_settled(settled.set)
        if not settled.wait(TIMEOUT_S) or not self._handle.ready:
            raise RuntimeError(f"the space was not opened: {self._handle.refused}")

    def save(self, prompt: int) -> None:
        _finish(self._memory.save(self._handle, _blocks(prompt)))

    def load(self, prompt: int) -> None:
        _finish(self._memory.load(self._handle, _blocks(prompt)))


def _blocks(prompt: int) -> Blocks:
    keys = tuple(b"%016d%016d" % (prompt, block) for block in range(BLOCKS))
    return Blocks(0, keys, tuple(range(BLOCKS)), 0)


def _finish(moving: Moving) -> None:
    if not (outcome := moving.outcome()).good.all():
        raise RuntimeError(f"blocks were not moved: {outcome.reasons}")
