"""An engine's GPU on the simulated CUDA: a test says when the engine's work ends."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator, Mapping, Sequence

import numpy as np

from holdfast.engines._core.counters import Counters
from holdfast.engines.vllm.gpu.device_memory import DeviceMemory, open_gpu
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.worker.kv_memory import Page
from tests.support.cuda.simulated_cupy import SimulatedCupy


class Mapped(list):
    """Arrays whose memory CUDA knows until they are cleared."""

    def clear(self) -> None:
        while self:
            self.pop().unmap()


class HostDevice(SimulatedCupy):
    """The GPU, and the stream that an engine computes in."""

    def __init__(self) -> None:
        super().__init__()
        self.compute = self.cuda.Stream(non_blocking=True)
        self._arrays = Mapped()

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
            self._arrays.extend(arrays)
            gpu = open_gpu(0, settings, log)
            return DeviceMemory(gpu, arrays, blocks, pages, lambda: self.compute, counters)

    def work(self) -> None:
        """Gives the engine's stream work that lasts until `end_work`."""
        self.hold(self.compute)

    def rest(self) -> None:
        """The engine goes on in an idle stream, while its earlier work still lasts."""
        self.compute = self.cuda.Stream(non_blocking=True)

    @contextlib.contextmanager
    def asleep(self) -> Iterator[None]:
        """The KV cache is unmapped, as in vLLM's sleep mode."""
        storages = [array.host for array in self._arrays]
        self._arrays.clear()
        yield
        self._arrays.extend(map(self.adopt, storages))
