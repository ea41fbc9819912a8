"""What a scenario tells a load generator, and the samples that it gets back."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from typing import Literal

import numpy as np
from numpy.typing import NDArray
from pydantic import TypeAdapter

JOB_VARIABLE = "HOLDFAST_LOAD_JOB"
"""Names the generator's folder, which holds its job, its signals and its samples."""
SMALL_BYTES = 64 << 10
BULK_BYTES = 1 << 20
BLOCKS = 64
"""Of each of a tenant's two spaces, which are named "small" and "bulk"."""
VOLUME = "files"


class Outcome(IntEnum):
    """How a request ended."""

    SERVED = 0
    BUSY = 1
    FAILED = 2


@dataclass(frozen=True)
class Step:
    """One period of a job."""

    seconds: float
    mode: Literal["pause", "closed", "open"] = "closed"
    """A closed loop keeps `Job.depth` requests in flight. An open loop sends `Job.overload` times
    what the closed loop before it achieved, whether responses come or not."""
    blocks: int = BLOCKS
    """The number of different blocks that are read."""


@dataclass(frozen=True)
class Tenant:
    """How a tenant's users reach the cluster. The keys exist only as long as the scenario."""

    name: str
    address: str
    key: str
    gateways: dict[str, str] = field(default_factory=dict)
    access_key: tuple[str, str] = ("", "")


@dataclass(frozen=True)
class Job:
    """The work of one locust process."""

    tenant: Tenant
    users: tuple[str, ...]
    """One user of each of these classes."""
    steps: tuple[Step, ...]
    is_background: bool = False
    """Whether the process runs only when no other generator wants the core."""
    pause_s: float = 0.001
    """Between the requests of a user that makes one at a time."""
    keys_per_get: int = 4
    depth: int = 16
    buffers: int = 16
    deadline_s: float = 2.0
    overload: float = 3.0


JOB_FORM = TypeAdapter(Job)


@dataclass(frozen=True)
class Samples:
    """A generator's requests. Times are seconds since the start of the first step."""

    ended_s: NDArray[np.float64]
    latency_s: NDArray[np.float64]
    nbytes: NDArray[np.float64]
    outcome: NDArray[np.float64]

    def between(self, begin_s: float, end_s: float) -> Samples:
        """Returns the requests that ended in this period."""
        chosen = (self.ended_s >= begin_s) & (self.ended_s < end_s)
        columns = (self.ended_s, self.latency_s, self.nbytes, self.outcome)
        return Samples(*(column[chosen] for column in columns))

    def rate(self, begin_s: float, end_s: float) -> float:
        """Returns the bytes per second of the requests that were served whole in this period."""
        return float(self.between(begin_s, end_s).nbytes.sum()) / (end_s - begin_s)

    def count(self, outcome: Outcome) -> int:
        return int((self.outcome == outcome).sum())

    def latency_us(self, quantile: float, outcome: Outcome | None = None) -> float:
        """Returns a quantile over all requests, or over those with one outcome."""
        chosen = self.latency_s if outcome is None else self.latency_s[self.outcome == outcome]
        return float(np.quantile(chosen, quantile)) * 1e6 if len(chosen) else float("nan")
