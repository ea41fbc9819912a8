"""Submits proposals, reads and membership changes from the event loop to the Raft host."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from holdfast_kvstore.errors import HoldfastError, Unauthenticated, Unavailable, from_wire
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.audit.call import CALL, attach_act
from holdfast_metanode.cluster_clock import ClusterClock
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.commands.registry import check_level
from holdfast_metanode.raft.host import RaftHost
from holdfast_metanode.raft.requests import (
    Done,
    Item,
    LeaderTransfer,
    MemberChange,
    MemberStep,
    Proposal,
    Read,
)
from holdfast_metanode.raft.waiters import no_leader, outcome_unknown
from holdfast_metanode.state.recovery import check_resumed
from holdfast_metanode.upgrade.rules import level_of
from holdfast_proto import command_pb2 as records

_LOOK_S = 0.01
_TIMELESS = (
    "forget_member",
    "join_node",
    "moves_done",
    "raise_level",
    "register_member",
    "remove_node",
    "set_node_state",
    "set_placement",
)
"""Operations that do not use the time, and so may be proposed while the clock is unreliable."""
_ESSENTIAL = frozenset(
    ("join_node", "set_node_state", "update_tenant", "revoke_access_key", "revoke_old_keys")
)
"""These may use the last space on a full disk: they keep reads going, or shut a caller out."""


class Proposer:
    """Turns the host's requests into coroutines. It is used on one event loop.

    Each raises the error that the cluster returned: NotLeader names the leader's address,
    OutcomeUnknown means that a change may have happened, and Busy that a queue is full.
    """

    def __init__(
        self,
        host: RaftHost,
        machine: StateMachine,
        clock: ClusterClock,
        deadline_ms: int,
        share_bytes: Callable[[], int],
        check_disks: Callable[[], None],
    ) -> None:
        self._check_disks = check_disks
        self._share_bytes = share_bytes
        self._host = host
        self._machine = machine
        self._clock = clock
        self._deadline_ms = deadline_ms
        self._level_seen = 1
        self._running_as_of = -1
        """The value of `cluster_changes` when the cluster was last seen to accept commands."""

    async def read_point(self) -> None:
        """Once this returns, the local state holds everything acknowledged before the call."""
        if not self._host.may_read_now():
            await self._ask(lambda done: Read(self._deadline(), done), no_leader)

    async def propose(
        self, command: records.Command, client_id: bytes = b"", sequence: int = 0
    ) -> records.Result:
        """Timestamps and commits `command`, and returns its result once it is applied here.

        The command carries the audit record of the call that proposes it, if that is audited. If
        the state machine refuses the operation, its error is raised.
        """
        if not (command.HasField("bootstrap_cluster") or command.recovery.HasField("resume")):
            self._check_running()
        command.version = level_of(command)
        if command.version > self._level_seen:
            await self._check_level(command)
        if (name := command.WhichOneof("operation")) not in _TIMELESS:
            self._clock.require_certain()
        attach_act(command)
        if (call := CALL.get(None)) is not None and call.tenant is not None:
            command.tenant_number = call.tenant.number
        command.client_id = client_id
        command.sequence = sequence
        self._stamp(command)
        data, writes_files = command.SerializeToString(), name == "write_files"
        operations = len(command.write_files.operations)
        return result_of(
            await self._ask(
                lambda done: Proposal(data, self._deadline(), done, writes_files, operations),
                outcome_unknown,
            )
        )

    def stamp_of_writes(self) -> bytes:
        """Returns the serialized fields that `propose` would now add to a `write_files` command.

        Raises Unavailable or StorageFull.
        """
        self._check_running()
        self._clock.require_certain()
        command = records.Command(write_files=records.WriteFiles())
        command.version = level_of(command)
        self._stamp(command)
        return command.SerializeToString()

    def _stamp(self, command: records.Command) -> None:
        if self._host.role_status.leads and command.WhichOneof("operation") not in _ESSENTIAL:
            self._check_disks()
        command.share_bytes = self._share_bytes()
        command.stamped_at_ms = 0 if self._clock.is_in_doubt else self._clock.unix_ms()

    def _check_running(self) -> None:
        """Raises Unavailable until the cluster has formed, or has resumed after a restore.

        This is checked before a command is logged. A logged command's refusal would be stored as
        its result, and every retry would get that same refusal.
        """
        changes = self._machine.cluster_changes
        if self._running_as_of != changes:
            with self._machine.view() as view:
                view.cluster()
                if view.rules().serves:  # Data nodes can report only after the migration.
                    check_resumed(view.reader)
            self._running_as_of = changes

    async def _check_level(self, command: records.Command) -> None:
        """Raises if the cluster's feature level is too low, since older members would crash on the
        command. The level never falls, so only a refusal needs a linearizable read."""
        with self._machine.view() as view:
            is_reached = view.cluster().level >= command.version
        if not is_reached:
            await self.read_point()
            with self._machine.view() as view:
                check_level(command, view.cluster().level)
        self._level_seen = max(self._level_seen, command.version)

    async def change_members(self, *steps: MemberStep) -> None:
        """Changes the Raft membership, and returns once the change is applied here."""
        await self._ask(lambda done: MemberChange(steps, self._deadline(), done), outcome_unknown)

    async def transfer_leader(self, member_id: int) -> None:
        await self._ask(lambda done: LeaderTransfer(member_id, done), _not_transferred)

    async def wait_for_step_down(self, deadline_s: float) -> bool:
        """Waits until this member is no longer the leader. Returns False at the deadline."""
        for _ in range(max(1, round(deadline_s / _LOOK_S))):
            # Ask the core, because `role_status` also says "follower" when the host only hangs.
            if self._host.status.role != "leader":
                return True
            await asyncio.sleep(_LOOK_S)
        return False

    def _deadline(self) -> int:
        return self._clock.monotonic_ms() + self._deadline_ms

    async def _ask(
        self, request: Callable[[Done], Item], late: Callable[[], HoldfastError]
    ) -> bytes:
        loop = asyncio.get_running_loop()
        future: asyncio.Future[bytes] = loop.create_future()
        done = partial(_complete, future)
        self._host.submit(request(done))
        # The host expires late requests too, but cannot while a sync hangs.
        timer = loop.call_later(self._deadline_ms / 1000, lambda: done(late()))
        try:
            return await future
        finally:
            timer.cancel()


def result_of(data: bytes) -> records.Result:
    """Parses a command's result, and raises the error if the operation was refused."""
    result = records.Result.FromString(data)
    if result.HasField("failure"):
        failure = result.failure
        if failure.code == Unauthenticated.code:  # The key expired or was revoked meanwhile.
            raise Unauthenticated(failure.message, reason=Reason.NOT_APPLIED)
        raise from_wire(failure.code, failure.message, failure.details)
    return result


def _not_transferred() -> HoldfastError:
    return Unavailable("the leadership transfer did not start in time: try again")


def _complete(future: asyncio.Future[bytes], outcome: bytes | HoldfastError) -> None:
    if future.done():  # The caller has timed out or was cancelled.
        return
    if isinstance(outcome, HoldfastError):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)
