"""Runs Raft for one member: it syncs the log, sends messages and applies committed entries.

The host works in turns. A turn passes everything that has gathered in the inbox to the core at
once, so that one sync of the log covers all of it. In production `HostDriver` runs the turns on the
event loop; the simulation runs them with a simulated clock, network and disk.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import structlog

from holdfast_kvstore.errors import FailedPrecondition, HoldfastError
from holdfast_metanode.clock import Clock
from holdfast_metanode.commands.machine import Applied, StateMachine
from holdfast_metanode.raft.applier import Applier
from holdfast_metanode.raft.guard import LogGuard
from holdfast_metanode.raft.interfaces import Jobs, Log, Network, RoleStatus, TurnReport
from holdfast_metanode.raft.lease import LeaderLease
from holdfast_metanode.raft.queues import Inbox, Outbox, grouped
from holdfast_metanode.raft.refusals import refusal_of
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
    RowsReceived,
    SnapshotStaged,
    Unreachable,
)
from holdfast_metanode.raft.snapshots import SnapshotLimits, Snapshots
from holdfast_metanode.raft.transfer import checkpoint_of
from holdfast_metanode.raft.waiters import EntryWaiters, ReadWaiters
from holdfast_metanode.store.interface import Store
from holdfast_native import (
    LeaderNotReadyError,
    MemberOutdatedError,
    NotLeaderError,
    ProposalDroppedError,
    RaftConfig,
    RaftCore,
    RaftEffects,
    RaftError,
    RaftMessage,
    RaftMessageError,
    RaftRecovered,
    RaftSnapshot,
    RaftStatus,
)
from holdfast_proto import command_pb2 as records

_LOG = structlog.get_logger("raft")
_TICKS_PER_TURN_MAX = 2
_READ_RETRY_TICKS = 3


@dataclass(frozen=True, slots=True)
class HostConfig:
    """Settings of one member's host."""

    raft: RaftConfig
    tick_ms: int
    inbox_items_max: int
    snapshots: SnapshotLimits
    lease_reads: bool = False


class RaftHost:
    """Owns the Raft core, and is used on one thread.

    `address_of` returns a member's `host:port`, for NotLeader errors. `tell` receives a
    `TurnReport` with the results of a turn. `syncs` runs one synced write of the log at a time.
    """

    def __init__(
        self,
        config: HostConfig,
        recovered: RaftRecovered,
        *,
        log: Log,
        guard: LogGuard,
        machine: StateMachine,
        store: Store,
        clock: Clock,
        network: Network,
        jobs: Jobs,
        syncs: Jobs,
        seed: int,
        address_of: Callable[[int], str | None],
        tell: Callable[[TurnReport], None],
    ) -> None:
        self._config = config
        self._log = log
        self.guard = guard
        self._syncs = syncs
        self._machine = machine
        self._clock = clock
        self._outbox = Outbox(network)
        self._address_of = address_of
        self._tell = tell
        self._applied = self._applied_before_turn = self._commit = machine.applied().index
        self._core = RaftCore(config.raft, recovered, applied=self._applied, seed=seed)
        self.inbox = Inbox(config.inbox_items_max)
        self._entries = EntryWaiters()
        self._reads = ReadWaiters(_READ_RETRY_TICKS * config.tick_ms)
        self._snapshots = Snapshots(
            config.raft.member_id,
            config.snapshots,
            self._core,
            store,
            network,
            jobs,
            self.inbox.put_outcome,
        )
        known = self._core.configuration()
        present = {*known.voters, *known.voters_outgoing, *known.learners, *known.learners_next}
        with machine.view() as view:
            self._former = view.former_members() - present
        self._lease = LeaderLease(config.raft.election_ticks, config.tick_ms)
        if recovered.term > 1:
            self._lease.promise(clock.monotonic_ms())
        self._campaign_if_alone()
        self._ticked_at_ms = clock.monotonic_ms()
        self._outcomes: list[tuple[Done, bytes | HoldfastError]] = []
        self._moved = False
        self._considered = (0, 0)
        self.applier = Applier(config.raft.member_id, self._core, machine, network)
        self._role_status = RoleStatus(applied=self._applied)
        self._election_ms = config.raft.election_ticks * config.tick_ms
        self.status: RaftStatus = self._core.status()
        """The core's status as of the last tick. Any thread may read it."""

    def begin(self) -> None:
        """Lets a member without a log take part in Raft, once it is known never to have had one."""
        self.guard.is_empty = False
        # The core has been idle, so it has no unfinished effects and can campaign at once.
        self._campaign_if_alone()

    def _campaign_if_alone(self) -> None:
        if self._is_alone() and self._may_tick():
            self._core.campaign()

    def _is_alone(self) -> bool:
        return self._core.configuration().voters == (self._config.raft.member_id,)

    def _may_tick(self) -> bool:
        return not (self.guard.is_held or (self.guard.is_asking and self._is_alone()))

    def submit(self, item: Item) -> None:
        """Queues a request, whose `done` callback will be called once. Raises Busy."""
        self.inbox.put(item)

    def may_read_now(self) -> bool:
        """Returns whether a linearizable read can use the local state without waiting."""
        return self._applied >= self._commit and self._holds_lease()

    def _holds_lease(self) -> bool:
        core = self._core
        return core.is_leader and self._lease.holds(core.term, self._clock.monotonic_ms())

    @property
    def role_status(self) -> RoleStatus:
        """This member's role and leader, as of the last turn.

        If no turn has run for an election timeout, as when a sync hangs, the others may have
        elected a new leader. The member then reports itself as a follower without a leader.
        """
        role_status = self._role_status
        age_ms = self._clock.monotonic_ms() - role_status.at_ms
        if age_ms < self._election_ms or self._is_only_voter():
            return role_status
        return role_status._replace(role="follower", leader=None)

    def _is_only_voter(self) -> bool:
        configuration = self.status.configuration
        return configuration.voters == (self.status.member_id,) and not configuration.joint

    @property
    def log_syncs(self) -> int:
        return self._log.sync_count

    # ------------------------------------------------------------------------ turns

    def steps(self, items: Sequence[Item]) -> Iterator[None]:
        """Runs one turn: it handles `items` and due ticks, and carries out the core's effects.

        The generator yields to let other tasks run, and must be resumed only once the work that it
        has given to `syncs` is done. Any exception from it is fatal to the process.
        """
        writes, self._applied_before_turn = [], self._applied
        for item in items:
            if isinstance(item, Proposal) and item.writes_files:
                writes.append(item)
            elif isinstance(item, CheckpointTaken):
                compaction = self._snapshots.taken(item.checkpoint, self._clock.monotonic_ms())
                if compaction is not None:
                    self._syncs.run(partial(self._log.compact_to, compaction))
                    yield
            else:
                self._take(item)
        proposed = [self._propose(proposal) for proposal in grouped(writes)]
        self._pass_time()
        self._ask_reads()
        while (effects := self._core.ready()) is not None:
            yield from self._carry_out(effects, proposed[0] if proposed else None)
        yield from self._apply_if_due()
        self._snapshots.settle()
        self._outcomes.extend(self._reads.take(self._applied))
        now_ms = self._clock.monotonic_ms()
        if self._outbox.due_ms is not None and now_ms >= self._outbox.due_ms:
            self._outbox.flush()
        if (rows_due_ms := self.applier.sender.due_ms) is not None and now_ms >= rows_due_ms:
            # Send the held entries first: a follower can use rows only for entries that it has.
            self._outbox.flush()
            self.applier.sender.send()
        if (self._applied, self._ticked_at_ms) != self._considered:
            self._considered = self._applied, self._ticked_at_ms
            self._snapshots.consider(self._applied, now_ms)
        self._publish()

    def wait_ms(self) -> int:
        """Returns the time until the next tick or the next deferred work is due."""
        due_ms = self._ticked_at_ms + self._config.tick_ms
        for put_off_ms in (self._outbox.due_ms, self.applier.sender.due_ms):
            if put_off_ms is not None:
                due_ms = min(due_ms, put_off_ms)
        if self.applier.unapplied:
            due_ms = min(due_ms, self.applier.due_ms)
        return max(0, due_ms - self._clock.monotonic_ms())

    def end(self) -> None:
        """Stops the host for good: it gives up leadership, and fails all waiting requests."""
        self._role_status = self._role_status._replace(role="follower", leader=None)
        self._lease.forfeit(self._core.term)
        self._machine.discard()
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
            case RowsReceived() if not self.guard.is_held:
                self.applier.take_rows(item.data, self._clock.monotonic_ms())
            case Read() if self._holds_lease():
                self._reads.serve_at(self._commit, item)
            case Read():
                self._reads.add(item)
            case MemberChange():
                self._change_members(item)
            case LeaderTransfer():
                self._transfer(item)
            case Unreachable():
                self._core.report_unreachable(item.member_id)
                self._snapshots.unreachable(item.member_id)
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
                # Ignore removed members, which could otherwise elect a leader of their own.
                return
            if not self.guard.admits(message, self._last_index):
                return
            kind, now_ms = message.kind, self._clock.monotonic_ms()
            if kind == "heartbeat" and message.term >= self._core.term:
                self._lease.promise(now_ms)
            if kind == "snapshot" and not fetched:
                self._snapshots.fetch(message)
            elif kind == "read_index" and self._holds_lease():
                self._core.step_leased(data)
            elif not self._lease.forbids(message, now_ms):
                self._core.step(data)
        except RaftMessageError as error:
            _LOG.warning("raft message refused", error=str(error))
        except MemberOutdatedError as error:
            self.guard.outdated = str(error)

    def _last_index(self) -> int:
        return self._core.status().last_index

    def _propose(self, item: Proposal) -> Applied | None:
        try:
            index, term = self._core.propose(b"", item.data)
        except RaftError as error:
            self._outcomes.append((item.done, refusal_of(error, self._address_of)))
            return None
        self._outcomes.extend(self._entries.add(index, term, item.deadline_ms, item.done))
        return Applied(index, term, item.data)

    def _change_members(self, item: MemberChange) -> None:
        learners = self._core.configuration().learners
        for kind, member_id in item.steps:
            if kind == "add_voter" and member_id not in learners:
                # The learner was removed since the request. Promoting it would bring it back.
                refused = FailedPrecondition(
                    f"cannot promote member {member_id}: it is not a learner of this leader"
                )
                self._outcomes.append((item.done, refused))
                return
        try:
            index, term = self._core.propose_configuration_change(list(item.steps))
        except RaftError as error:
            self._outcomes.append((item.done, refusal_of(error, self._address_of)))
        else:
            self._outcomes.extend(self._entries.add(index, term, item.deadline_ms, item.done))

    def _transfer(self, item: LeaderTransfer) -> None:
        try:
            self._core.transfer_leader(item.member_id)
        except RaftError as error:
            self._outcomes.append((item.done, refusal_of(error, self._address_of)))
        else:
            self._outcomes.append((item.done, b""))

    # ------------------------------------------------------------------------ time and reads

    def _pass_time(self) -> None:
        now_ms = self._clock.monotonic_ms()
        due = (now_ms - self._ticked_at_ms) // self._config.tick_ms
        if due <= 0:
            return
        for _ in range(min(due, _TICKS_PER_TURN_MAX) if self._may_tick() else 0):
            self._core.tick()
        # Skip the ticks missed during a pause. Replaying them would only trigger an election.
        self._ticked_at_ms += due * self._config.tick_ms
        self._outcomes.extend(self._entries.expire(now_ms))
        self._outcomes.extend(self._reads.expire(now_ms))
        self._snapshots.tick(now_ms)
        self.applier.tick(now_ms)
        self.status = self._core.status()
        self._outbox.choose_majority(self.status)
        # The only voter has no successor, so its lease is safe whatever its clock does.
        may_lease = self._config.lease_reads or self._is_alone()
        if self._core.is_leader and may_lease:
            context = self._lease.renewal(self._core.term, now_ms)
            if context is not None:
                with suppress(LeaderNotReadyError, ProposalDroppedError):
                    self._core.read_index(context)

    def _ask_reads(self) -> None:
        context = self._reads.next_round(self._clock.monotonic_ms())
        if context is None:
            return
        try:
            self._core.read_index(context)
        except (NotLeaderError, LeaderNotReadyError, ProposalDroppedError):
            self._reads.not_asked()

    # ------------------------------------------------------------------------ effects

    def _carry_out(self, effects: RaftEffects, write: Applied | None) -> Iterator[None]:
        now_ms = self._clock.monotonic_ms()
        if self._core.is_leader:
            # Update this before sending. Once a follower knows of a commit, reads here must see it.
            self._commit = self._core.status().commit
        self._note_sent(effects.messages)
        self._outbox.send_or_hold(effects, now_ms)
        if effects.snapshot is not None:
            # Install the state first. After a crash, a restart can advance the log to match it.
            self._install(effects.snapshot)
        self.applier.add(effects.committed, now_ms)
        if effects.must_sync or effects.snapshot is not None:
            self._syncs.run(partial(self._log.persist, effects))
            # Apply during the sync, which is safe because committed entries are durable already.
            if self._core.is_leader and self.applier.unapplied and self.applier.due_ms:
                self._apply_some()
                self._report()
            if write is not None and write.index == self._applied + 1:
                # Apply the write early, while the log is synced and the followers respond.
                self._machine.prepare(write)
            yield
        else:
            self._log.persist(effects)
        self._note_sent(effects.messages_after_persist)
        self._outbox.send(effects.messages_after_persist)
        self._core.advance(effects.number)
        for context, index in effects.read_states:
            if not self._lease.renew(context):
                self._reads.answered(context, index)
        yield from self._apply_if_due()
        for _, index in effects.snapshot_wanted:
            self._snapshots.wanted(index, self._clock.monotonic_ms())
        soft_state = effects.soft_state
        if soft_state is not None:
            _LOG.info("raft role changed", role=soft_state.role, leader=soft_state.leader)

    def _install(self, snapshot: RaftSnapshot) -> None:
        checkpoint = checkpoint_of(records.CheckpointDescriptor.FromString(snapshot.data))
        self._machine.install(checkpoint)
        self._snapshots.installed(checkpoint)
        self._applied, self.applier.unapplied = snapshot.index, []
        self._tell(TurnReport([], True, None))
        self._outcomes.extend(self._entries.skip_to(snapshot.index))

    def _note_sent(self, messages: Sequence[RaftMessage]) -> None:
        for message in messages:
            if (kind := message.kind) == "snapshot":
                self._snapshots.sent(message.to, self._clock.monotonic_ms())
            elif kind == "timeout_now":
                self._lease.forfeit(message.term)

    def _apply_if_due(self) -> Iterator[None]:
        is_first = True
        while self._must_apply():
            if not is_first:
                self._report()
                yield
            self._apply_some()
            is_first = False
        if self._core.applied < self._applied:
            self._core.advance_apply(self._applied)

    def _must_apply(self) -> bool:
        if not self.applier.unapplied:
            return False
        now_ms, has_applied = self._clock.monotonic_ms(), self._applied > self._applied_before_turn
        is_tick_due = now_ms >= self._ticked_at_ms + self._config.tick_ms
        if has_applied and is_tick_due and self.applier.due_ms:
            # Apply the rest in the next turn, which begins at once and first sends heartbeats.
            return False
        is_awaited = self._core.is_leader or self._entries or self._reads.await_entries
        return bool(is_awaited) or self.applier.is_due(now_ms)

    def _apply_some(self) -> None:
        cluster_changes, now_ms = self._machine.cluster_changes, self._clock.monotonic_ms()
        committed, results = self.applier.apply_some(now_ms, needs_results=bool(self._entries))
        for entry, result in zip(committed, results, strict=False):
            self._outcomes.extend(self._entries.take(entry.index, entry.term, result))
            if entry.kind == "configuration":
                self._lease.void(self._clock.monotonic_ms())
        self._applied = committed[-1].index
        self._outcomes.extend(self._reads.take(self._applied))
        self._snapshots.note_applied(committed)
        if self._machine.cluster_changes != cluster_changes:
            self._moved = True

    def _publish(self) -> None:
        core = self._core
        self._role_status = RoleStatus(
            role="leader" if core.is_leader else "follower",
            leader=core.leader,
            term=core.term,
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
