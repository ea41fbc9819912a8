"""Submits proposals, reads and membership changes from the event loop to the Raft host."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from holdfast_kvstore.errors import HoldfastError, Unauthenticated, Unavailable, from_wire
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.audit.call import CALL, attach_act
from holdfast_metanode.cluster_clock import ClusterClock
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.commands.registry import check_level, level_of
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
"""Operations that start no lease and no age, and so may be logged while the time is in doubt."""


class Proposer:
    """Awaitable forms of the host's requests. All on one event loop.

    Each raises what the cluster refused with: NotLeader names the leader's address,
    OutcomeUnknown says that a change may have happened, Busy that a bound is reached.
    """

    def __init__(
        self,
        host: RaftHost,
        machine: StateMachine,
        clock: ClusterClock,
        deadline_ms: int,
        share_bytes: Callable[[], int],
    ) -> None:
        self._share_bytes = share_bytes
        self._host = host
        self._machine = machine
        self._clock = clock
        self._deadline_ms = deadline_ms
        self._level_seen = 1
        self._running_as_of = -1
        """The `cluster_changes` at which the cluster was last known to take commands."""

    async def read_point(self) -> None:
        """Once this returns, the local state holds everything acknowledged before the call."""
        if not self._host.may_read_now():
            await self._ask(lambda done: Read(self._deadline(), done), no_leader)

    async def propose(
        self, command: records.Command, client_id: bytes = b"", sequence: int = 0
    ) -> records.Result:
        """Stamps and logs `command`; its result once it is applied here.

        The command carries the audit record of the call that proposes it, if that is audited.
        Raises also what the operation itself was refused with.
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

    def stamp_of_writes(self) -> bytes | None:
        """Returns the fields that `propose` would now give to every `write_files` command.

        Returns None until it has seen the level of such a command. Raises Unavailable.
        """
        self._check_running()
        self._clock.require_certain()
        command = records.Command(write_files=records.WriteFiles())
        command.version = level_of(command)
        self._stamp(command)
        return command.SerializeToString() if command.version <= self._level_seen else None

    def _stamp(self, command: records.Command) -> None:
        command.share_bytes = self._share_bytes()
        command.stamped_at_ms = 0 if self._clock.is_in_doubt else self._clock.unix_ms()

    def _check_running(self) -> None:
        """Raises Unavailable until the cluster has formed, or has resumed after a restore.

        A refusal that is logged would remain the result of every repetition of its command.
        """
        changes = self._machine.cluster_changes
        if self._running_as_of != changes:
            with self._machine.view() as view:
                view.cluster()
                check_resumed(view.reader)
            self._running_as_of = changes

    async def _check_level(self, command: records.Command) -> None:
        """A command that is logged too early is refused by members that know it, and ends older
        ones. The level never falls, so that only a refusal must not come from a state that lags."""
        if not self._is_at(command.version):
            await self.read_point()
            with self._machine.view() as view:
                check_level(command, view.cluster().level)
        self._level_seen = max(self._level_seen, command.version)

    def _is_at(self, level: int) -> bool:
        with self._machine.view() as view:
            return view.bootstrapped() and view.cluster().level >= level

    async def change_members(self, *steps: MemberStep) -> None:
        """Changes who votes; returns when the change is in force here."""
        await self._ask(lambda done: MemberChange(steps, self._deadline(), done), outcome_unknown)

    async def transfer_leader(self, member_id: int) -> None:
        """Starts handing leadership over."""
        await self._ask(lambda done: LeaderTransfer(member_id, done), _not_transferred)

    async def wait_for_step_down(self, deadline_s: float) -> bool:
        """Waits until this member does not lead; False when it still does at the deadline."""
        for _ in range(max(1, round(deadline_s / _LOOK_S))):
            # What the Raft core said last: a host that hangs has handed nothing over.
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
        done = _Completion(future)
        self._host.submit(request(done))
        # The host ends what is late as well, but not while a sync hangs.
        timer = loop.call_later(self._deadline_ms / 1000, lambda: done(late()))
        try:
            return await future
        finally:
            timer.cancel()


def result_of(data: bytes) -> records.Result:
    """Parses a command's result. Raises what its operation was refused with."""
    result = records.Result.FromString(data)
    if result.HasField("failure"):
        failure = result.failure
        if failure.code == Unauthenticated.code:  # The key ended while the command waited.
            raise Unauthenticated(failure.message, reason=Reason.NOT_APPLIED)
        raise from_wire(failure.code, failure.message, failure.details)
    return result


def _not_transferred() -> HoldfastError:
    return Unavailable("the leadership transfer did not start in time: try again")


class _Completion:
    __slots__ = ("_future",)

    def __init__(self, future: asyncio.Future[bytes]) -> None:
        self._future = future

    def __call__(self, outcome: bytes | HoldfastError) -> None:
        if self._future.done():  # the caller went away
            return
        if isinstance(outcome, HoldfastError):
            self._future.set_exception(outcome)
        else:
            self._future.set_result(outcome)
