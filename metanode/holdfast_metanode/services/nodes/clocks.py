"""The `Clocks` service: members read each other's clocks, and operators confirm the time."""

from __future__ import annotations

from typing import Any

from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.cluster.context import MemberContext
from holdfast_proto import clock_pb2 as pb
from holdfast_proto import command_pb2 as records
from holdfast_proto.clock_pb2_grpc import ClocksServicer


class ClocksService(ClocksServicer):
    """Reads and confirms this member's time, for callers that have the cluster secret."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member

    @not_audited
    async def ReadClock(self, request: pb.ReadClockRequest, context: Any) -> pb.ClockReading:
        clock = self._member.clock
        return pb.ClockReading(
            machine_ms=clock.machine.unix_ms(),
            boot_id=clock.machine.boot_id,
            cluster_ms=0 if clock.is_in_doubt else clock.unix_ms(),
        )

    @audited()
    async def ConfirmTime(
        self, request: pb.ConfirmTimeRequest, context: Any
    ) -> pb.ConfirmTimeReply:
        member, clock = self._member, self._member.clock
        member.require_leader()
        await member.proposer.read_point()
        clock.confirm(request.unix_ms)
        with member.machine.view() as view:
            clock.note_state(view.counters().now_ms)
        if ahead_ms := clock.state_ahead_ms:
            await member.proposer.propose(records.Command(rewind_time=pb.RewindTime()))
        return pb.ConfirmTimeReply(cluster_ms=clock.unix_ms(), rewound_ms=ahead_ms)
