"""The Raft host's interfaces to its log, network and background jobs, and what it reports."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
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
        """Returns the state and entries that were found when the log was opened."""

    def bootstrap(self, voters: Sequence[int]) -> None:
        """Writes a new cluster's first state, synced."""

    def persist(self, effects: RaftEffects) -> None:
        """Writes the snapshot, hard state and entries, with one sync if Raft requires it."""

    def install_snapshot(self, index: int, term: int, configuration: RaftConfiguration) -> None:
        """Replaces the log by a snapshot's position, synced."""

    def compact_to(self, compaction: RaftCompaction) -> None:
        """Drops the entries up to the index of `compaction`."""

    def close(self) -> None:
        """Syncs and closes the log."""

    @property
    def sync_count(self) -> int:
        """The number of syncs since the log was opened."""


class Network(Protocol):
    """The transport between members. It may lose messages."""

    def send(self, messages: Sequence[RaftMessage]) -> None:
        """Queues messages without blocking the event loop, and drops those that do not fit."""

    def send_rows(self, members: Sequence[int], data: bytes) -> None:
        """Sends a `RowMessage` after the queued messages, or drops it if it cannot go at once."""

    def fetch(self, descriptor: records.CheckpointDescriptor, offset: int = 0) -> Iterable[bytes]:
        """Yields a member's checkpoint from `offset`. It blocks, so only a job may call it."""


class Jobs(Protocol):
    """Runs blocking work on another thread, so that it does not stall the event loop."""

    def run(self, work: Callable[[], None]) -> None:
        """Starts `work`, which must catch its own errors and report its own result."""


class RoleStatus(NamedTuple):
    """A member's Raft status, which the host publishes after every turn."""

    role: str = "follower"
    leader: int | None = None
    term: int = 0
    applied: int = 0
    at_ms: int = 0
    """The time of that turn, on the host's monotonic clock."""

    @property
    def leads(self) -> bool:
        return self.role == "leader"


@dataclass(slots=True)
class TurnReport:
    """The results of one turn of the host, for the callers that wait for them."""

    outcomes: list[tuple[Done, bytes | HoldfastError]]
    cluster_changed: bool
    """Whether anything but files may have changed in the state machine."""
    appended_to: set[tuple[int, int]] | None
    """The partitions and change logs that have grown. None after a checkpoint was installed."""

    def tell(self) -> None:
        """Delivers each outcome to its caller."""
        for done, outcome in self.outcomes:
            done(outcome)


class ThreadJobs:
    """`Jobs` on a pool of threads. The host has at most one checkpoint and one fetch at a time."""

    def __init__(self, executor: ThreadPoolExecutor) -> None:
        self._executor = executor

    def run(self, work: Callable[[], None]) -> None:
        self._executor.submit(work)
