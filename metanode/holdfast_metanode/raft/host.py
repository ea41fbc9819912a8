"""One metadata member: messages, proposals and reads in; synced log, messages, applied state out.

`turn` is one round on one thread. Everything that gathered in the inbox since the last one goes
into the core at once, so that one sync of the log covers all of it. Production drives it from
`HostThread`, the simulation calls it with a simulated clock, network and disk.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

import structlog

from holdfast_kvstore.errors import (
    Busy,
    FailedPrecondition,
    HoldfastError,
    InvalidArgument,
    NotLeader,
    Unavailable,
)
from holdfast_metanode.clock import Clock
from holdfast_metanode.commands.machine import Applied, StateMachine
from holdfast_metanode.raft.inbox import Inbox
from holdfast_metanode.raft.interfaces import Jobs, Log, Network, RoleStatus, TurnReport
from holdfast_metanode.raft.outbox import Outbox
from holdfast_metanode.raft.requests import (
    CheckpointRead,
    CheckpointTaken,
    CheckpointWanted,
    Done,
    Item,
    LeaderTransfer,
    MemberChange,
    Proposal,
    Read,
    Received,
    SnapshotStaged,
    Unreachable,
)
from holdfast_metanode.raft.snapshots import SnapshotLimits, Snapshots
from holdfast_metanode.raft.transfer import checkpoint_of
from holdfast_metanode.raft.waiters import EntryWaiters, ReadWaiters
from holdfast_metanode.store.interface import Store
from holdfast_native import (
    ConfigurationChangeError,
    ConfigurationChangePendingError,
    LeaderNotReadyError,
    NotLeaderError,
    ProposalDroppedError,
    RaftConfig,
    RaftCore,
    RaftEffects,
    RaftEntry,
    RaftError,
    RaftMessage,
    RaftMessageError,
    RaftRecovered,
    RaftStatus,
)
from holdfast_proto import command_pb2 as records

_LOG = structlog.get_logger("raft")
_TICKS_PER_TURN_MAX = 2
_READ_RETRY_TICKS = 3
_FOLLOWER_APPLY_MS = 20
"""How long a follower gathers committed entries while no read waits for them. Applying each at once
would take a transaction for each, and hold up the acknowledgement of the next."""


@dataclass(frozen=True, slots=True)
class HostConfig:
    """Settings of one member's host."""

    raft: RaftConfig
    tick_ms: int
    inbox_items_max: int
    snapshots: SnapshotLimits


class RaftHost:
    """Owns the core. All but `submit`, `receive`, `unreachable`, `role_status` and `stop` belongs
    to the thread that calls `turn`.

    `address_of` names a member's `host:port` for NotLeader. `tell` gets a `TurnReport` after a
    turn that had something to tell, and calls its `tell` on whatever thread the callers live on.
    """

    def __init__(
        self,
        config: HostConfig,
        recovered: RaftRecovered,
        *,
        log: Log,
        machine: StateMachine,
        store: Store,
        clock: Clock,
        network: Network,
        jobs: Jobs,
        seed: int,
        address_of: Callable[[int], str | None],
        tell: Callable[[TurnReport], None],
    ) -> None:
        self._config = config
        self._log = log
        self._machine = machine
        self._clock = clock
        self._outbox = Outbox(network)
        self._address_of = address_of
        self._tell = tell
        self._applied = machine.applied().index
        self._core = RaftCore(config.raft, recovered, applied=self._applied, seed=seed)
        self.inbox = Inbox(config.inbox_items_max)
        self._entries = EntryWaiters()
        self._reads = ReadWaiters(_READ_RETRY_TICKS * config.tick_ms)
        self._snapshots = Snapshots(
            config.raft.member_id,
            config.snapshots,
            self._core,
            log,
            store,
            network,
            jobs,
            self.inbox.put_outcome,
        )
        known = self._core.configuration()
        present = {*known.voters, *known.voters_outgoing, *known.learners, *known.learners_next}
        with machine.view() as view:
            self._former = view.former_members() - present
        if known.voters == (config.raft.member_id,):
            self._core.campaign()  # nobody else could lead
        self._ticked_at_ms = clock.monotonic_ms()
        self._outcomes: list[tuple[Done, bytes | HoldfastError]] = []
        self._moved = False
        self._unapplied: list[RaftEntry] = []
        self._apply_at_ms = 0
        self._role_status = RoleStatus(applied=self._applied)
        self._election_ms = config.raft.election_ticks * config.tick_ms
        self.status: RaftStatus = self._core.status()
        """As of the last tick; any thread reads it."""

    # ------------------------------------------------------------------------ any thread

    def submit(self, item: Item) -> None:
        """Queues a request; its `done` is told once. Raises Busy."""
        self.inbox.put(item)

    @property
    def role_status(self) -> RoleStatus:
        """Where this member stands, as of the last turn.

        Without a turn for an election timeout (a sync that hangs) the others may have elected:
        then this member neither leads nor knows who does.
        """
        role_status = self._role_status
        age_ms = self._clock.monotonic_ms() - role_status.at_ms
        if age_ms < self._election_ms or self._is_only_voter():
            return role_status
        return replace(role_status, role="follower", leader=None)

    def _is_only_voter(self) -> bool:
        configuration = self.status.configuration
        return configuration.voters == (self.status.member_id,) and not configuration.joint

    @property
    def log_syncs(self) -> int:
        """Syncs of the log since it was opened."""
        return self._log.sync_count

    # ------------------------------------------------------------------------ the host's thread

    def turn(self, items: Sequence[Item]) -> None:
        """Takes `items`, lets time pass, and does everything that follows from both.

        Raises what makes it impossible to go on: the process must end and recover.
        """
        for item in items:
            self._take(item)
        self._pass_time()
        self._ask_reads()
        while (effects := self._core.ready()) is not None:
            self._carry_out(effects)
        self._apply_if_due()
        self._snapshots.settle()
        self._outcomes.extend(self._reads.take(self._applied))
        now_ms = self._clock.monotonic_ms()
        if self._outbox.due_ms is not None and now_ms >= self._outbox.due_ms:
            self._outbox.flush()
        self._snapshots.consider(self._applied, now_ms)
        self._publish()

    def wait_ms(self) -> int:
        """Time until the next tick is due, or something that was put off."""
        due_ms = self._ticked_at_ms + self._config.tick_ms
        if self._outbox.due_ms is not None:
            due_ms = min(due_ms, self._outbox.due_ms)
        if self._unapplied:
            due_ms = min(due_ms, self._apply_at_ms)
        return max(0, due_ms - self._clock.monotonic_ms())

    def end(self) -> None:
        """No turn follows: this member does not lead, and whoever waits hears that the outcome is
        unknown."""
        self._role_status = replace(self._role_status, role="follower", leader=None)
        self._outcomes.extend(self._entries.end())
        self._outcomes.extend(self._reads.end())
        self._report()

    def _take(self, item: Item) -> None:
        match item:
            case Received():
                for data in item.messages:
                    self._step(data)
            case Proposal():
                self._propose(item)
            case Read():
                self._reads.add(item)
            case MemberChange():
                self._change_members(item)
            case LeaderTransfer():
                self._transfer(item)
            case Unreachable():
                self._core.report_unreachable(item.member_id)
                self._snapshots.unreachable(item.member_id)
            case CheckpointTaken():
                self._snapshots.taken(item.checkpoint, self._clock.monotonic_ms())
            case CheckpointWanted():
                if item.index_min <= self._applied:
                    self._snapshots.take(self._clock.monotonic_ms())
            case CheckpointRead():
                self._snapshots.progressed(self._clock.monotonic_ms())
            case SnapshotStaged():
                self._snapshots.staged()
                if item.staged:
                    self._step(item.message, fetched=True)

    def _step(self, data: bytes, fetched: bool = False) -> None:
        try:
            message = RaftMessage.parse(data)
            if message.sender in self._former:
                # Members that were given up for lost could elect a leader of their own.
                return
            if message.kind == "snapshot" and not fetched:
                self._snapshots.fetch(message)
            else:
                self._core.step(data)
        except RaftMessageError as error:
            _LOG.warning("raft message refused", error=str(error))

    def _propose(self, item: Proposal) -> None:
        try:
            index, term = self._core.propose(b"", item.data)
        except RaftError as error:
            self._outcomes.append((item.done, self._refusal(error)))
        else:
            self._outcomes.extend(self._entries.add(index, term, item.deadline_ms, item.done))

    def _change_members(self, item: MemberChange) -> None:
        learners = self._core.configuration().learners
        for kind, member_id in item.steps:
            if kind == "add_voter" and member_id not in learners:
                # Who asked saw it before it was removed: it would be back and count for a majority.
                refused = FailedPrecondition(
                    f"cannot promote member {member_id}: it is not a learner of this leader"
                )
                self._outcomes.append((item.done, refused))
                return
        try:
            index, term = self._core.propose_configuration_change(list(item.steps))
        except RaftError as error:
            self._outcomes.append((item.done, self._refusal(error)))
        else:
            self._outcomes.extend(self._entries.add(index, term, item.deadline_ms, item.done))

    def _transfer(self, item: LeaderTransfer) -> None:
        try:
            self._core.transfer_leader(item.member_id)
        except RaftError as error:
            self._outcomes.append((item.done, self._refusal(error)))
        else:
            self._outcomes.append((item.done, b""))

    def _refusal(self, error: RaftError) -> HoldfastError:
        match error:
            case NotLeaderError():
                leader = error.leader
                return NotLeader(None if leader is None else self._address_of(leader))
            case ProposalDroppedError() | ConfigurationChangePendingError():
                return Busy(
                    f"the metadata leader cannot accept the request now ({error}): try again"
                )
            case LeaderNotReadyError():
                return Unavailable(f"the metadata leader is not ready ({error}): try again")
            case ConfigurationChangeError():
                return FailedPrecondition(f"invalid membership change: {error}")
        return InvalidArgument(f"the metadata cluster rejected the request: {error}")

    # ------------------------------------------------------------------------ time and reads

    def _pass_time(self) -> None:
        now_ms = self._clock.monotonic_ms()
        due = (now_ms - self._ticked_at_ms) // self._config.tick_ms
        if due <= 0:
            return
        for _ in range(min(due, _TICKS_PER_TURN_MAX)):
            self._core.tick()
        # A member that was paused does not make up for the time: it would only campaign.
        self._ticked_at_ms += due * self._config.tick_ms
        self._outcomes.extend(self._entries.expire(now_ms))
        self._outcomes.extend(self._reads.expire(now_ms))
        self._snapshots.tick(now_ms)
        self.status = self._core.status()
        self._outbox.choose_majority(self.status)

    def _ask_reads(self) -> None:
        context = self._reads.next_round(self._clock.monotonic_ms())
        if context is None:
            return
        try:
            self._core.read_index(context)
        except (NotLeaderError, LeaderNotReadyError, ProposalDroppedError):
            self._reads.not_asked()

    # ------------------------------------------------------------------------ effects

    def _carry_out(self, effects: RaftEffects) -> None:
        now_ms, committed = self._clock.monotonic_ms(), effects.committed
        self._note_snapshots(effects.messages)
        self._outbox.send_or_hold(effects, now_ms)
        snapshot = effects.snapshot
        if snapshot is not None:
            # The state first: a crash in between finds it ahead of the log and moves the log up.
            checkpoint = checkpoint_of(records.CheckpointDescriptor.FromString(snapshot.data))
            self._machine.install(checkpoint)
            self._snapshots.installed(checkpoint)
            self._applied, self._unapplied = snapshot.index, []
            self._moved = True
            self._outcomes.extend(self._entries.skip_to(snapshot.index))
        self._log.persist(effects)
        self._note_snapshots(effects.messages_after_persist)
        self._outbox.send(effects.messages_after_persist)
        self._core.advance(effects.number)
        for context, index in effects.read_states:
            self._reads.answered(context, index)
        if not self._unapplied:
            self._apply_at_ms = now_ms + _FOLLOWER_APPLY_MS
        self._unapplied += committed
        if any(entry.kind == "configuration" for entry in committed):
            self._apply_at_ms = 0
        self._apply_if_due()
        for _, index in effects.snapshot_wanted:
            self._snapshots.wanted(index, self._clock.monotonic_ms())
        soft_state = effects.soft_state
        if soft_state is not None:
            _LOG.info("raft role changed", role=soft_state.role, leader=soft_state.leader)

    def _note_snapshots(self, messages: Sequence[RaftMessage]) -> None:
        for message in messages:
            if message.kind == "snapshot":
                self._snapshots.sent(message.to, self._clock.monotonic_ms())

    def _apply_if_due(self) -> None:
        is_awaited = self._core.is_leader or self._entries or self._reads.await_entries
        if self._unapplied and (is_awaited or self._clock.monotonic_ms() >= self._apply_at_ms):
            committed, self._unapplied = self._unapplied, []
            self._apply(committed)

    def _apply(self, committed: Sequence[RaftEntry]) -> None:
        cluster_changes = self._machine.cluster_changes
        results = self._machine.apply([applied_entry(self._core, entry) for entry in committed])
        for entry, result in zip(committed, results, strict=True):
            self._outcomes.extend(self._entries.take(entry.index, entry.term, result))
        self._applied = committed[-1].index
        self._snapshots.note_applied(committed)
        self._moved |= self._machine.cluster_changes != cluster_changes
        self._core.advance_apply(self._applied)

    def _publish(self) -> None:
        core = self._core
        self._role_status = RoleStatus(
            role="leader" if core.is_leader else "follower",
            leader=core.leader,
            term=core.term,
            commit=self._applied,
            applied=self._applied,
            at_ms=self._clock.monotonic_ms(),
        )
        self._report()

    def _report(self) -> None:
        if self._outcomes or self._moved or self._machine.appended_to:
            report = TurnReport(self._outcomes, self._moved, self._machine.appended_to)
            self._machine.appended_to = set()
            self._outcomes, self._moved = [], False
            self._tell(report)


def applied_entry(core: RaftCore, entry: RaftEntry) -> Applied:
    """A committed entry for the state machine; `core` takes over a change of members."""
    if entry.kind == "configuration":
        configuration = core.apply_configuration_change(entry.index)
        return Applied(entry.index, entry.term, b"", configuration.encode())
    return Applied(entry.index, entry.term, entry.data)
