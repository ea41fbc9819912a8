"""The record of a run: what was called, when, and with which outcome."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Kind = Literal["put", "get", "delete", "exists"]

WRONG_BYTES = -1
"""The value of a get whose bytes are not those of any value of its key."""
_ACKNOWLEDGED = {
    "put": ("STORED", "PRESENT"),
    "get": ("HIT", "MISS"),
    "delete": ("HIT", "MISS"),
    "exists": ("HIT", "MISS"),
}


@dataclass(frozen=True, slots=True)
class SpaceSpec:
    """A durable space of the run."""

    redundancy: str
    write_quorum: int
    block_bytes: int = 6_000
    prefix: str = ""

    @property
    def name(self) -> str:
        shape = self.redundancy.replace(":", "").replace("+", "-")
        return f"{self.prefix}{shape}-q{self.write_quorum}"

    @property
    def disk_losses_tolerated(self) -> int:
        """An acknowledged write is on `write_quorum` nodes, and a read needs k of them."""
        scheme, _, shape = self.redundancy.partition(":")
        return self.write_quorum - (int(shape.partition("+")[0]) if scheme == "ec" else 1)


@dataclass(frozen=True, slots=True)
class Operation:
    """One key's part of one call. Times are seconds since the start of the run."""

    space: str
    key: str
    kind: Kind
    client: str
    start_s: float
    end_s: float
    deadline_s: float
    status: str
    """The name of a `holdfast.Status`, or of the exception that the call raised."""
    value: int | None = None
    """The number of the value that a put sent or a get returned."""

    @property
    def acknowledged(self) -> bool:
        """Whether the outcome is definite. Any other status promises nothing."""
        return self.status in _ACKNOWLEDGED[self.kind]

    def __str__(self) -> str:
        value = {None: "", WRONG_BYTES: "wrong bytes"}.get(self.value, f"v{self.value}")
        sent, received = (value, "") if self.kind == "put" else ("", value)
        call = f"{self.kind} {sent}"
        times = f"{self.start_s:8.3f} {self.end_s:8.3f}"
        return f"{times}  {self.client:6} {call:11} {self.status} {received}".rstrip()


@dataclass(frozen=True, slots=True)
class DiskLoss:
    """The interval within which a node was killed and its disk destroyed."""

    start_s: float
    end_s: float


@dataclass(frozen=True, slots=True)
class Interval:
    """The time for which a fault lasted, or a gateway was away."""

    cause: str
    """The name of the fault or of the gateway."""
    start_s: float
    end_s: float


@dataclass(frozen=True, slots=True)
class Violation:
    """A broken promise, of one key if `key` is set."""

    rule: str
    message: str
    space: str = ""
    key: str = ""
    operation: Operation | None = None
    """The operation that showed it."""
