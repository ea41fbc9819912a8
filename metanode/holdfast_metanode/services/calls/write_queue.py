"""Admits the writes of framed connections in rounds, without a task, future or timer for each.

While one round's commands go through Raft, new calls wait unparsed. The next round runs the checks
of the dispatcher and of `admission` on all of them, and proposes them together. If a call fails a
check or must wait for its tenant's limit, it is passed to the dispatcher. That way only the
dispatcher produces the errors of those checks.
"""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from contextvars import Context
from functools import partial
from time import monotonic
from typing import Protocol

from holdfast_kvstore.errors import Busy, HoldfastError, NotLeader
from holdfast_kvstore.qos import WEIGHT_DEFAULT
from holdfast_metanode.audit.call import CALL, AuditCall
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.connection import Connection
from holdfast_metanode.qos.read_gate import overloaded
from holdfast_metanode.qos.scheduler import Turn
from holdfast_metanode.raft.proposer import result_of
from holdfast_metanode.raft.requests import Proposal
from holdfast_metanode.raft.waiters import outcome_unknown
from holdfast_metanode.services.calls.admission import (
    check_audit_room,
    is_known_unaudited,
    longest_wait_s,
)
from holdfast_metanode.services.calls.callers import authenticate
from holdfast_metanode.services.calls.dispatcher import Dispatcher, Route
from holdfast_metanode.services.calls.writes import (
    check_batch,
    session_id,
    write_command,
    write_reply,
)
from holdfast_metanode.state.access import Caller
from holdfast_proto import namespace_pb2 as ns

WRITE = "/holdfast.v1.Namespace/Write"
_SWEEP_S = 0.05
_HELD_S_MAX = 0.25
"""The longest time that a stuck round, as on a partitioned leader, delays the next one."""


class Origin(Protocol):
    """The connection of a queued write. It has one call at a time, which bounds the queue."""

    context: Connection

    @property
    def is_closed(self) -> bool:
        """Whether nobody waits for the response any more."""

    def respond(self, reply: bytes | HoldfastError) -> None:
        """Sends the call's response."""

    def dispatch(self, route: Route, body: bytes) -> None:
        """Lets the dispatcher run the call."""


class _Write:
    """One queued call. The attributes that `__init__` omits are set when it is admitted."""

    __slots__ = (
        *("arrived_s", "body", "call", "caller", "counted", "due_s", "is_proposed", "origin"),
        *("request", "turn"),
    )
    call: AuditCall
    request: ns.WriteBatch
    caller: Caller
    counted: int
    """The operations that were taken from its tenant's limit."""
    turn: Turn
    due_s: float
    """The deadline of its current wait: first for its turn, and then for its result."""

    def __init__(self, origin: Origin, body: bytes) -> None:
        self.origin, self.body, self.arrived_s = origin, body, monotonic()
        self.is_proposed = False


class WriteQueue:
    """Admits and proposes write calls in rounds. It is used on the event loop."""

    def __init__(self, member: MemberContext, dispatcher: Dispatcher, route: Route) -> None:
        self._member = member
        self._dispatcher = dispatcher
        self._route = route
        self._loop = asyncio.get_running_loop()
        self._context = Context()
        self._arrived: list[_Write] = []
        self._admitted: set[_Write] = set()
        """The calls that are at the fair gate, whether their turn has started or not."""
        self._started: list[_Write] = []
        self._in_flight = 0
        self._ended: list[tuple[_Write, bytes | HoldfastError]] = []
        self._is_scheduled = self._is_overdue = False
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_idle(self) -> bool:
        return not (self._arrived or self._admitted)

    def add(self, origin: Origin, body: bytes) -> None:
        self._arrived.append(_Write(origin, body))
        if not self._in_flight:
            self._schedule()
        if self._timer is None:
            self._timer = self._loop.call_later(_SWEEP_S, self._sweep, context=self._context)

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._round, context=self._context)

    def _round(self) -> None:
        """Runs a round. It admits new calls before it releases finished ones, so that the new calls
        compete fairly for the freed places."""
        ended, self._ended = self._ended, []
        begins, self._is_overdue = self._is_overdue or not self._in_flight, False
        try:
            if begins:
                arrived, self._arrived = self._arrived, []
                for write in arrived:
                    self._admit(write)
            for write, outcome in ended:
                self._respond(write, outcome)
            while begins and self._started:
                started, self._started = self._started, []
                self._propose_all(started)
        finally:
            self._is_scheduled = False

    # ------------------------------------------------------------------------ admission

    def _admit(self, write: _Write) -> None:
        try:
            is_admitted = not write.origin.is_closed and self._enter(write)
        except Exception:  # The dispatcher will run into the same error, and report it.
            is_admitted = False
        if not is_admitted:
            self._hand_over(write)

    def _hand_over(self, write: _Write) -> None:
        if write.origin.is_closed:
            self._dispatcher.cancel(self._route, write.arrived_s)
        else:
            write.origin.dispatch(self._route, write.body)

    def _enter(self, write: _Write) -> bool:
        """Checks a call and queues it at the fair gate. Returns False if it is throttled."""
        member, scheduler, connection = self._member, self._member.scheduler, write.origin.context
        write.call = self._dispatcher.begin(self._route, write.body, connection)
        write.request = request = self._route.parse(write.body)
        check_batch(operations := len(request.operations))
        tenant, write.caller = authenticate(member)
        number, qos = tenant.number, tenant.qos
        if not is_known_unaudited(member, request):
            check_audit_room(member.machine.current().reader, number, request)
        write.counted = operations if (limit := qos.max_ops) else 0
        if limit and not scheduler.take_at_once(number, limit, operations):
            return False
        wait_s_max, start = longest_wait_s(member, connection), partial(self._start, write)
        write.due_s, weight = write.arrived_s + wait_s_max, qos.weight or WEIGHT_DEFAULT
        try:
            write.turn = scheduler.enter(number, weight, operations, wait_s_max, start)
        except Busy:
            scheduler.refund(number, write.counted)
            raise
        self._admitted.add(write)
        return True

    def _start(self, write: _Write) -> None:
        write.due_s = math.inf
        self._started.append(write)
        if not self._in_flight:
            self._schedule()

    def _propose_all(self, writes: list[_Write]) -> None:
        member, stamp = self._member, None
        with suppress(HoldfastError):
            member.require_leader()
            stamp = member.proposer.stamp_of_writes()
        deadline_ms = member.config.raft.command_deadline_ms
        due_s = monotonic() + deadline_ms / 1000
        deadline_ms += member.clock.monotonic_ms()
        for write in writes:
            if stamp is not None and not write.origin.is_closed:
                # The dispatcher will run into the same error, and report it.
                with suppress(Exception):
                    self._propose(write, stamp, deadline_ms)
            if write.is_proposed:
                write.due_s = due_s
                self._in_flight += 1
            else:
                self._leave(write, write.counted)
                self._hand_over(write)

    def _propose(self, write: _Write, stamp: bytes, deadline_ms: int) -> None:
        """Proposes a write. It checks the key again, which may have been revoked meanwhile."""
        member, request = self._member, write.request
        CALL.set(write.call)
        tenant, write.caller = authenticate(member)
        command = write_command(member, write.caller, request, stamp)
        command.tenant_number, command.sequence = tenant.number, request.sequence
        command.client_id = session_id(write.caller, request.client_id)
        done = partial(self._end, write)
        data, operations = command.SerializeToString(), len(request.operations)
        member.host.submit(Proposal(data, deadline_ms, done, True, operations))
        write.is_proposed = True

    # ------------------------------------------------------------------------ responses

    def _end(self, write: _Write, outcome: bytes | HoldfastError) -> None:
        if write.is_proposed:  # `is_proposed` is already False if the write has timed out.
            write.is_proposed, write.due_s = False, math.inf
            self._in_flight -= 1
            self._ended.append((write, outcome))
            self._schedule()

    def _respond(self, write: _Write, outcome: bytes | HoldfastError) -> None:
        CALL.set(write.call)
        data, error, not_run = b"", None, 0
        try:
            if isinstance(outcome, HoldfastError):
                raise outcome
            reply = write_reply(self._member, write.caller, write.request, result_of(outcome))
            # Count the operations that did not run, to refund them: the client sends them again.
            data, not_run = reply.SerializeToString(), write.counted - len(reply.results)
        except Exception as raised:
            error, not_run = raised, write.counted if isinstance(raised, Busy | NotLeader) else 0
        self._leave(write, not_run)
        refusal = self._dispatcher.end(self._route, write.call, write.body, write.arrived_s, error)
        write.origin.respond(data if refusal is None else refusal)

    def _leave(self, write: _Write, not_run: int) -> None:
        scheduler, turn = self._member.scheduler, write.turn
        del write.turn  # Break the reference cycle between the turn and the write.
        self._admitted.remove(write)
        scheduler.leave(turn)
        if not_run > 0:
            scheduler.refund(turn.tenant, not_run)

    def _sweep(self) -> None:
        """Fails overdue calls. The host does so too, but cannot while a sync hangs."""
        self._timer, now_s = None, monotonic()
        for write in [it for it in self._admitted if it.due_s < now_s]:
            if write.is_proposed:
                self._end(write, outcome_unknown())
            elif write.due_s < now_s:  # Failing an earlier call may have started this one.
                self._respond(write, overloaded())
        if not self.is_idle:
            self._timer = self._loop.call_later(_SWEEP_S, self._sweep, context=self._context)
            oldest = [it.arrived_s for it in (*self._arrived[:1], *self._started[:1])]
            if oldest and now_s - min(oldest) > _HELD_S_MAX:
                self._is_overdue = True
                self._schedule()
