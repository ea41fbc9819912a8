"""An engine's GPU on the stand-in for CuPy: a test says when the engine's work ends."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from threading import Event

import numpy as np

from holdfast.engines._core.counters import Counters
from holdfast.engines.vllm.gpu.device_memory import DeviceMemory, open_gpu
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.worker.kv_memory import Page
from tests.support.host_cupy import HostCupy


class HostDevice(HostCupy):
    """The stand-in, and the stream that an engine computes in."""

    def __init__(self) -> None:
        super().__init__()
        self.compute = self.cuda.Stream(non_blocking=True)
        self._gates: list[Event] = []

    def memory(
        self,
        storages: Sequence[np.ndarray],
        blocks: int,
        pages: Mapping[int, Sequence[Page]],
        settings: VllmSettings,
        counters: Counters,
        log: logging.Logger,
    ) -> DeviceMemory:
        """As `device_memory_of`, for storages that stand in for a GPU's."""
        with self.installed():
            arrays = [self.adopt(storage) for storage in storages]
            gpu = open_gpu(0, settings, log)
            return DeviceMemory(gpu, arrays, blocks, pages, lambda: self.compute, counters)

    def work(self) -> None:
        """Gives the engine's stream work that lasts until `end_work`."""
        self._gates.append(self.compute.hold())

    def rest(self) -> None:
        """The engine goes on in an idle stream, while its earlier work still lasts."""
        self.compute = self.cuda.Stream(non_blocking=True)

    def end_work(self) -> None:
        while self._gates:
            self._gates.pop().set()
