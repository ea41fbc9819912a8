"""A real Raft host whose clock, network and jobs a test drives by hand."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator, Sequence

from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.raft.guard import LogGuard, PeerRecord
from holdfast_metanode.raft.host import HostConfig, RaftHost
from holdfast_metanode.raft.interfaces import TurnReport
from holdfast_metanode.raft.requests import Received, RowsReceived
from holdfast_metanode.raft.snapshots import SnapshotLimits
from holdfast_metanode.raft.start import recover
from holdfast_metanode.store import Store
from holdfast_native import RaftConfig, RaftMemoryLog, RaftMessage
from holdfast_proto import command_pb2 as records

TICK_MS = 50


class Member:
    """One member with its clock, network and jobs."""

    def __init__(
        self,
        others: dict[int, Member],
        member_id: int,
        store: Store,
        initial_voters: Sequence[int],
        compact_entries: int,
    ) -> None:
        self.store = store
        self.now_ms = 0
        self.disk_is_full = False
        self.fetched = 0
        self.snapshots: list[bytes] = []
        """Messages that announced one to this member."""
        self._others = others
        log, machine = RaftMemoryLog(), StateMachine(store)
        limits = SnapshotLimits(compact_entries, 1 << 20, keep_entries=10, transfer_ms=500)
        recovered = recover(log, machine, store, initial_voters)
        self.host = RaftHost(
            HostConfig(RaftConfig(member_id), TICK_MS, 1_000, limits),
            recovered,
            log=log,
            guard=LogGuard(member_id, recovered, machine, self, PeerRecord()),
            machine=machine,
            store=store,
            clock=self,
            network=self,
            jobs=self,
            syncs=self,
            seed=member_id,
            address_of=lambda _member: None,
            tell=TurnReport.tell,
        )
        self.host.begin()
        others[member_id] = self

    def turn(self) -> None:
        list(self.host.steps(self.host.inbox.take()))

    def monotonic_ms(self) -> int:
        return self.now_ms

    def unix_ms(self) -> int:
        return self.now_ms

    def run(self, work: Callable[[], None]) -> None:
        """A job; what it raises would be lost on a thread."""
        work()

    def send(self, messages: Sequence[RaftMessage]) -> None:
        for message in messages:
            other = self._others[message.to]
            if message.kind == "snapshot":
                other.snapshots.append(message.data)
            other.host.submit(Received([message.data]))

    def send_rows(self, members: Sequence[int], data: bytes) -> None:
        for member_id in members:
            self._others[member_id].host.submit(RowsReceived(data))

    def fetch(self, descriptor: records.CheckpointDescriptor, offset: int = 0) -> Iterator[bytes]:
        self.fetched += 1
        for piece in self._others[descriptor.member].store.pieces(descriptor.index, offset):
            yield piece
            if self.disk_is_full:
                raise OSError(errno.ENOSPC, "No space left on device")
