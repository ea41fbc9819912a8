"""A worker's KV on a device whose pages lie in host memory, and its way to a real cluster."""

from __future__ import annotations

import contextlib
import itertools
import logging
import time
from typing import Any

import numpy as np
import numpy.typing as npt

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines._identity.fingerprint import Fingerprint
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.step import Blocks
from holdfast.engines.vllm.worker.kv_memory import Page
from holdfast.local_cluster.waiting import wait_for
from tests.engines.vllm.gpu.host_device import HostDevice
from tests.support.cuda.simulated_cupy import WAIT_S

LOG = logging.getLogger("tests.engines.device_memory")
BLOCKS = 128
LAYERS = 3
RUNS = 4
RUN_BYTES = 5_000
"""A tile of 2,048 bytes divides it not."""
STAGING_BYTES = 2 << 20
SLOTS = 17
"""Blocks that fit into half of that."""
_names = itertools.count()


class Rig:
    """KV of some layers, each block in several runs of each layer, and a handle of its own."""

    def __init__(self, reach: dict[str, Any], **settings: Any) -> None:
        self.settings = VllmSettings.of({"staging_bytes": STAGING_BYTES, **reach, **settings})
        # Runs of different blocks lie between each other, as heads of a layer may.
        self.kv = np.zeros((LAYERS, RUNS, BLOCKS, RUN_BYTES), np.uint8)
        layer = RUNS * BLOCKS * RUN_BYTES
        pages = [
            Page(0, number * layer, RUN_BYTES, RUN_BYTES, RUNS, BLOCKS * RUN_BYTES)
            for number in range(LAYERS)
        ]
        self.device = HostDevice()
        self._installed = contextlib.ExitStack()
        self._installed.enter_context(self.device.installed())
        self.counters = Counters()
        self.memory = self.device.memory(
            [self.kv], BLOCKS, {0: pages}, self.settings, self.counters, LOG
        )
        self.block_bytes = self.memory.block_bytes(0)
        self.connection = Connection(self.settings, self.counters, LOG)
        fields = Fingerprint({"test": "device", "rig": next(_names), "time": time.time_ns()})
        self.handle = self.connection.open("device", fields, self.block_bytes)
        wait_for("the space", lambda: self.handle.ready, WAIT_S)

    def close(self) -> None:
        self.device.end_work()
        self.device.let_copies_go()
        self.connection.close()
        self.memory.close()
        self._installed.close()

    def content(self, key: int) -> npt.NDArray[np.uint8]:
        """What a block under `key` holds, [layers, runs, bytes]."""
        shape = (LAYERS, RUNS, RUN_BYTES)
        return np.random.default_rng(key).integers(1, 256, shape, np.uint8)

    def fill(self, blocks: Blocks) -> None:
        for number, key in zip(blocks.ids, blocks.keys, strict=True):
            self.kv[:, :, number] = self.content(int(key))

    def stored(self, keys: range, ids: list[int] | None = None) -> Blocks:
        """Blocks that the cluster has; their pages are empty again."""
        blocks = self.blocks(keys, ids)
        self.fill(blocks)
        assert self.memory.save(self.handle, blocks).outcome().good.all()
        self.kv[:] = 0
        return blocks

    def blocks(self, keys: range, ids: list[int] | None = None) -> Blocks:
        ids = ids or list(range(len(keys)))
        return Blocks(0, tuple(b"%d" % key for key in keys), tuple(ids), 0)

    def right(self, blocks: Blocks) -> list[bool]:
        """Of each block, whether its page holds what belongs there."""
        return [
            np.array_equal(self.kv[:, :, number], self.content(int(key)))
            for number, key in zip(blocks.ids, blocks.keys, strict=True)
        ]

    def empty(self, blocks: Blocks) -> bool:
        return not self.kv[:, :, list(blocks.ids)].any()
