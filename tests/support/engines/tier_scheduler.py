"""Drives the secondary tier as an engine's scheduler does."""

from __future__ import annotations

import itertools
import logging
import mmap
from hashlib import sha256
from typing import Any

import numpy as np
import numpy.typing as npt

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines._identity.fingerprint import Fingerprint
from holdfast.engines.vllm_tier.lookup_cache import LookupState
from holdfast.engines.vllm_tier.rows import Rows, RowShape
from holdfast.engines.vllm_tier.settings import TierSettings
from holdfast.engines.vllm_tier.tier import Tier
from holdfast.engines.vllm_tier.transfers import JobEnd
from holdfast.local_cluster.waiting import wait_for

LOG = logging.getLogger("tests.engines.tier")
SHAPE = RowShape(row_bytes=8192, used_bytes=5000)
WAIT_S = 30.0


class Scheduler:
    """Stands in for the engine: rows of memory that both sides map, requests, steps and jobs."""

    def __init__(
        self,
        settings: dict[str, Any],
        model: str,
        *,
        rows: int = 32,
        shape: RowShape = SHAPE,
        tensors: str | None = None,
    ) -> None:
        self.mapped = mmap.mmap(-1, rows * shape.row_bytes)
        self.memory = np.frombuffer(self.mapped, np.uint8).reshape(rows, shape.row_bytes)
        parsed = TierSettings.of({"start_wait_ms": 30_000, **settings})
        self.connection = Connection(parsed, Counters(), LOG)
        self.handle: SpaceHandle | None = None
        self.tensors = tensors
        view: Any = self.memory
        rows_of_memory = Rows(memoryview(view), shape, 5.0)
        self.tier = Tier(parsed, self.connection, rows_of_memory, lambda: self.handle)
        if tensors is not None:
            self.tier.weights.launch(
                lambda: sha256(f"{model} {self.tensors}".encode()).digest(), ""
            )

        def opened(fields: Any) -> None:
            self.handle = self.connection.open("tier", Fingerprint(fields), shape.part_bytes)

        self.tier.weights.open(lambda: {"test": "tier", "weights": model}, opened)
        self._jobs = itertools.count()

    def look(self, names: list[bytes], request: str = "request") -> list[LookupState]:
        """Looks keys up, step by step, until nothing is to be told later."""
        self.tier.request_began(request)

        def answered() -> list[LookupState] | None:
            found = [self.tier.lookup(name, request) for name in names]
            self.tier.end_step()
            return None if LookupState.LATER in found else found

        found = wait_for("answers", answered, WAIT_S)
        self.tier.request_ended(request)
        return found

    def save(self, names: list[bytes], rows: npt.ArrayLike, request: str = "request") -> JobEnd:
        """Stores rows and waits for the end of the job."""
        self.wait_until_open()
        return self.end_of(self.start_save(names, rows, request))

    def start_save(self, names: list[bytes], rows: npt.ArrayLike, request: str = "request") -> int:
        job = next(self._jobs)
        groups = [int.from_bytes(name[-4:], "big") for name in names]
        positions = [int(name[:4]) for name in names]
        self.tier.save(job, request, names, rows, groups, positions)
        return job

    def load(self, names: list[bytes], rows: npt.ArrayLike) -> JobEnd:
        """Loads into rows and waits for the end of the job."""
        self.wait_until_open()
        return self.end_of(self.start_load(names, rows))

    def start_load(self, names: list[bytes], rows: npt.ArrayLike) -> int:
        job = next(self._jobs)
        self.tier.load(job, names, rows)
        return job

    def end_of(self, job: int) -> JobEnd:
        ends: list[JobEnd] = []

        def ended() -> bool:
            ends.extend(self.tier.finished())
            return bool(ends)

        wait_for(f"end of job {job}", ended, WAIT_S)
        assert [end.job for end in ends] == [job]
        return ends[0]

    def wait_until_open(self) -> None:
        def is_open() -> bool:
            handle = self.handle
            return handle is not None and handle.ready

        wait_for("opening of the space", is_open, WAIT_S)

    def counted(self, name: str) -> float:
        return self.connection.counters.total(name)

    def close(self) -> None:
        """Ends the tier, and then the memory, which nobody may hold any more."""
        self.tier.close()
        del self.memory
        self.mapped.close()
