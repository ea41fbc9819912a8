"""Keeps a member whose log cannot be trusted out of Raft. It does no I/O.

Raft is safe only while no member forgets what it has stored. Members exchange reports, and data
nodes remember a recent log position. From these, the guard detects the following cases:

- The log is empty: the member waits until the cluster proves new, or until it has a checkpoint.
- The disk is an old image, since a peer once saw a longer log: the daemon sets the log aside.
- The log names no other voter, yet a peer has applied later entries: it is set aside too.
- The log lacks entries that a peer or data node saw committed: the member does not campaign.
- The log's committed entries differ from a peer's: the two members ignore each other.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field

from holdfast_metanode.clock import Clock
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.state import history
from holdfast_metanode.state.recovery import recovery_of
from holdfast_native import RaftConfiguration, RaftMessage, RaftRecovered
from holdfast_proto.members_pb2 import LogPosition, MemberReport, Witness

_FIRST = 1
"""The last index and term of a new cluster's log, before its first election."""
_EVIDENCE_MS = 10_000
"""How long a commit index that a peer reported stays valid. The peer keeps repeating it."""
_YIELD_MS = 5_000
"""If a peer's first report shows a longer log, this member does not campaign for this long."""
_BEGIN_CAMPAIGN = ("pre_vote_response", "timeout_now")


@dataclass(slots=True)
class PeerRecord:
    """What a member records on disk about its cluster and peers, outside its log and state."""

    cluster_id: bytes = b""
    addresses: list[str] = field(default_factory=list)
    marks: dict[int, tuple[int, int]] = field(default_factory=dict)
    """By voter, the term and index of the newest entry that it has reported as applied."""


class LogGuard:
    """Decides which Raft messages the host may pass to the core. It is used on one thread.

    Args:
        member_id: This member's id.
        recovered: The member's log, as found at start-up.
        machine: The member's state.
        clock: Only the monotonic time is read.
        record: The guard keeps it up to date, and the caller stores it.
    """

    def __init__(
        self,
        member_id: int,
        recovered: RaftRecovered,
        machine: StateMachine,
        clock: Clock,
        record: PeerRecord,
    ) -> None:
        self._member_id, self._machine, self._clock = member_id, machine, clock
        self.record = record
        last_term = recovered.entries[-1][1] if recovered.entries else recovered.snapshot_term
        self._started_at = last_term, recovered.last_index
        # A recorded vote proves that an initial member still has its disk. It must take part,
        # because the first election may need its vote.
        has_voted = recovered.term > _FIRST and recovered.last_index == _FIRST
        self.is_empty = recovered.last_index <= _FIRST and not has_voted
        """Whether the member stays out of Raft because its log is empty, as after a disk loss."""
        self.outdated = ""
        """Why the log and the state must be set aside, once that is known."""
        self.waits_for = ""
        """What the member is waiting for, which its reports state while it stays out of Raft."""
        self.is_told_to_bootstrap = False
        self.is_asking = False
        """Whether a member that seems to be the only voter is still asking its peers, before it
        leads. Its log may predate their joining."""
        self.has_backups = False
        """Whether backups on this member show that a cluster has existed."""
        self.has_met_entries = False
        """Whether a peer has shown, since the start, that the cluster has had a leader."""
        self.forked: dict[int, int] = {}
        """By member id, the recovery generation of each peer whose log contradicts this one's."""
        self._foreign: dict[int, tuple[bytes, int]] = {}
        self._replays_to = recovered.commit
        """The index up to which the log must be replayed before peers' reports can be judged."""
        self._early_reports: dict[int, MemberReport] = {}
        self._committed = (0, 0)
        """The highest commit index that others reported, and the time until which it is trusted."""
        self._first_reports: dict[int, tuple[tuple[int, int], int]] = {}

    @property
    def is_held(self) -> bool:
        """Whether the member must neither receive nor send Raft messages."""
        return self.is_empty or bool(self.outdated)

    def admits(self, message: RaftMessage, last_index: Callable[[], int]) -> bool:
        """Returns whether the core may get a message. `last_index` is that of its log."""
        if self._is_replaying() or self.is_held or message.sender in self.forked:
            return False
        if message.kind not in _BEGIN_CAMPAIGN:
            return True
        now_ms, own = self._clock.monotonic_ms(), self._last()
        yields = any(last > own and now_ms < until for last, until in self._first_reports.values())
        return not yields and last_index() >= self.committed_index

    @property
    def is_current(self) -> bool:
        """Whether the log is replayed, and nobody has lately reported an entry that it lacks."""
        return not self._is_replaying() and self._last()[1] >= self.committed_index

    @property
    def committed_index(self) -> int:
        """The highest index that a peer or a data node has lately reported as committed."""
        index, until_ms = self._committed
        return index if self._clock.monotonic_ms() < until_ms else 0

    @property
    def foreign(self) -> dict[int, bytes]:
        """By member id, the cluster of each outsider that recently addressed this member."""
        now_ms = self._clock.monotonic_ms()
        return {it: found for it, (found, until_ms) in self._foreign.items() if now_ms < until_ms}

    def _is_replaying(self) -> bool:
        """Returns whether the log is still being replayed. When the replay has just ended, it
        evaluates the reports that arrived meanwhile."""
        if self._replays_to and self._machine.applied().index >= self._replays_to:
            self._replays_to = 0
            while self._early_reports:
                self.hear(self._early_reports.popitem()[1])
        return bool(self._replays_to)

    def _last(self) -> tuple[int, int]:
        applied = self._machine.applied()
        return max(self._started_at, (applied.term, applied.index))

    def report(self, to: int = 0) -> MemberReport:
        """Returns this member's report for the member `to`, and updates `record`."""
        last, mark = self._last(), self.record.marks.get(to, (0, 0))
        with self._machine.view() as view:
            if view.bootstrapped() and not self.outdated:
                self.record.cluster_id = view.cluster().cluster_id
                self.record.addresses = [it.address for it in view.members()]
            counters = view.counters()
            return MemberReport(
                id=self._member_id,
                to=to,
                cluster_id=self.record.cluster_id,
                generation=recovery_of(view.reader).generation,
                last=LogPosition(term=last[0], index=last[1]),
                history=history.history_of(view.reader) if view.bootstrapped() else (),
                mark=LogPosition(term=mark[0], index=mark[1]),
                is_told_to_bootstrap=self.is_told_to_bootstrap,
                waits_for=self.waits_for if self.is_held else "",
                is_in_use=bool(counters.tenant_last or counters.node_last),
                addresses=self.record.addresses,
                has_backups=self.has_backups and self.is_empty,
            )

    def hear(self, report: MemberReport) -> None:
        """Evaluates a peer's report, which must arrive before the peer's first Raft message."""
        if self._is_replaying():
            self._early_reports[report.id] = report
            return
        own, record = self.report(), self.record
        if self.is_empty:
            self.has_met_entries |= has_entries(report)
            if report.cluster_id and report.history:
                record.cluster_id, record.addresses = report.cluster_id, list(report.addresses)
            return
        if self.outdated or self._is_former(report.id):
            return
        if own.history and report.cluster_id not in (b"", own.cluster_id):
            self._hear_foreign(own, report)
            return
        if not history.are_compatible(own.history, report.history):
            self.forked[report.id] = report.generation
            return
        self.forked.pop(report.id, None)
        applied_term = own.history[-1].term if own.history else 0
        is_for_this = report.to == self._member_id and report.mark.term >= applied_term
        if is_for_this and report.mark.index > max(self._started_at[1], own.last.index):
            self.outdated = (
                f"its data folder was an old image, which ended at entry {own.last.index}, "
                f"although member {report.id} has seen it at entry {report.mark.index}"
            )
        elif self._has_lost_own_entries(own, report):
            self.outdated = (
                f"its data folder was an old image, which ended at entry {own.last.index} with "
                f"no other voter, although member {report.id} has applied later entries"
            )
        elif report.history:
            self._note_progress(report, own.generation)

    def _has_lost_own_entries(self, own: MemberReport, report: MemberReport) -> bool:
        """Whether a peer is ahead of this sole voter, which proves that its log lost entries."""
        applied = self._machine.applied()
        if not (self.is_asking and report.history) or applied.index < own.last.index:
            return False
        configuration = RaftConfiguration.decode(applied.configuration)
        is_alone = configuration.voters == (self._member_id,) and not configuration.joint
        is_ahead = report.history[-1].index > applied.index
        return is_alone and is_ahead and report.generation == own.generation

    def _is_former(self, member_id: int) -> bool:
        with self._machine.view() as view:
            return view.is_former_member(member_id)

    def _hear_foreign(self, own: MemberReport, report: MemberReport) -> None:
        """Handles a report from another cluster. This member may belong to that cluster, and have
        started a new one only because it lost its disk."""
        if report.to != self._member_id or not report.history:
            return
        if own.is_in_use or not report.is_in_use:
            self._foreign[report.id] = report.cluster_id, self._clock.monotonic_ms() + _EVIDENCE_MS
            return
        self.outdated = "it had lost its data folder, and had begun a new cluster"
        self.record.cluster_id, self.record.addresses = report.cluster_id, list(report.addresses)

    def _note_progress(self, report: MemberReport, generation: int) -> None:
        applied, marks = report.history[-1], self.record.marks
        voters = RaftConfiguration.decode(self._machine.applied().configuration).voters
        if report.id in voters:
            marks[report.id] = max(marks.get(report.id, (0, 0)), (applied.term, applied.index))
        if report.id not in self._first_reports and report.id in voters:
            until_ms = self._clock.monotonic_ms() + _YIELD_MS
            self._first_reports[report.id] = (report.last.term, report.last.index), until_ms
        if report.generation == generation:
            self._note_committed(applied.index)

    def hear_witness(self, witness: Witness) -> None:
        """Notes the committed position that a data node remembers."""
        with self._machine.view() as view:
            if not view.bootstrapped() or view.cluster().cluster_id != witness.cluster_id:
                return
            recovery = recovery_of(view.reader)
        if witness.generation == recovery.generation and not recovery.awaits_nodes:
            self._note_committed(witness.position.index)

    def _note_committed(self, index: int) -> None:
        if index >= self.committed_index:
            self._committed = index, self._clock.monotonic_ms() + _EVIDENCE_MS

    def may_bootstrap(self, reports: Mapping[str, MemberReport], asked: Collection[str]) -> bool:
        """Returns whether an initial member without a log may help to form a new cluster.

        Every committed entry is stored on a majority of the members. So the cluster is new if every
        member reports that it has no entry and never belonged to a cluster. The reports must date
        from after this member's start.

        Args:
            reports: The responses of one round, by address, already passed to `hear`.
            asked: The addresses of all other members.
        """
        if self.has_met_entries:
            return False
        if self.is_told_to_bootstrap or any(it.is_told_to_bootstrap for it in reports.values()):
            return True
        has_existed = any(
            it.cluster_id or it.has_backups for it in (self.report(), *reports.values())
        )
        return not has_existed and all(address in reports for address in asked)


def has_entries(report: MemberReport) -> bool:
    """Returns whether a member's log proves that its cluster has had a leader."""
    return report.last.index > _FIRST
