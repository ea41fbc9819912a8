"""The Raft host's interfaces to its log, network and background jobs, and what it reports."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.raft.requests import Done
from holdfast_native import (
    RaftCompaction,
    RaftConfiguration,
    RaftEffects,
    RaftMessage,
    RaftRecovered,
)
from holdfast_proto import command_pb2 as records


class Log(Protocol):
    """One member's durable Raft log: `RaftLog`, or `RaftMemoryLog` in simulation."""

    def recovered(self) -> RaftRecovered:
        """What it holds."""

    def bootstrap(self, voters: Sequence[int]) -> None:
        """Writes a new cluster's first state, synced."""

    def persist(self, effects: RaftEffects) -> None:
        """Snapshot, hard state and entries, with one sync if they must be synced."""

    def install_snapshot(self, index: int, term: int, configuration: RaftConfiguration) -> None:
        """Replaces the log by a snapshot's position, synced."""

    def compact_to(self, compaction: RaftCompaction) -> None:
        """Drops entries up to its index."""

    def close(self) -> None:
        """Syncs and closes."""

    @property
    def sync_count(self) -> int:
        """Syncs since open."""


class Network(Protocol):
    """How members reach one another. Nothing is promised: messages may be lost."""

    def send(self, messages: Sequence[RaftMessage]) -> None:
        """Never waits; what does not fit its bounds is dropped."""

    def fetch(self, descriptor: records.CheckpointDescriptor, offset: int = 0) -> Iterable[bytes]:
        """Pieces of a member's checkpoint from `offset` on, in a job. Raises HoldfastError."""


class Jobs(Protocol):
    """Runs what takes long beside the host's thread."""

    def run(self, work: Callable[[], None]) -> None:
        """`work` catches its errors and tells its outcome by itself."""


class RoleStatus(NamedTuple):
    """Where a member stands, published after every turn."""

    role: str = "follower"
    leader: int | None = None
    term: int = 0
    commit: int = 0
    applied: int = 0
    at_ms: int = 0
    """When, on the host's monotonic clock."""

    @property
    def leads(self) -> bool:
        """Whether this member leads."""
        return self.role == "leader"


@dataclass(slots=True)
class TurnReport:
    """What one turn of the host has to tell its callers."""

    outcomes: list[tuple[Done, bytes | HoldfastError]]
    cluster_changed: bool
    """Whether anything but files may have changed in the state machine."""
    appended_to: set[tuple[int, int]] | None
    """The partitions and change logs that have grown. None after a checkpoint was installed."""

    def tell(self) -> None:
        """Tells each caller."""
        for done, outcome in self.outcomes:
            done(outcome)
