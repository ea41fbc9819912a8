"""Exchanges this member's demand for metadata operations with the leader."""

from __future__ import annotations

import grpc.aio

from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.qos.scheduler import EXCHANGE_INTERVAL_S
from holdfast_metanode.raft.channels import Channels, error_of
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.meta_pb2_grpc import RaftStub

_METHOD = "/holdfast.v1.Raft/ExchangeDemand"
_CALL_DEADLINE_S = 2.0


def sum_demand(member: MemberContext, report: meta.DemandReport) -> meta.DemandTotals:
    """Notes a member's report, and returns the sums over all members."""
    scheduler, now_ms = member.scheduler, member.clock.monotonic_ms()
    return scheduler.demands.exchange(report.id, report.tenants, scheduler.members, now_ms)


class DemandExchange:
    """Reports the demand of rate-limited tenants. Without a leader, their shares are frozen."""

    def __init__(self, member: MemberContext, channels: Channels) -> None:
        self._member = member
        self._channels = channels

    async def run(self) -> None:
        """Runs until it is cancelled."""
        await self._member.jobs.repeat("exchange_demand", self._step, EXCHANGE_INTERVAL_S)

    async def _step(self) -> None:
        member = self._member
        member.scheduler.members = max(1, len(member.peer_addresses.addresses()))
        if demands := member.scheduler.take_demands():
            report = meta.DemandReport(id=member.config.member.id, tenants=demands)
            if (totals := await self._exchange(report)) is not None:
                member.scheduler.apply_totals(demands, totals)

    async def _exchange(self, report: meta.DemandReport) -> meta.DemandTotals | None:
        if self._member.host.role_status.leads:
            return sum_demand(self._member, report)
        if (leader := self._member.leader_address()) is None:
            return None
        metadata = self._channels.signed(_METHOD, report.SerializeToString())
        try:
            async with self._channels.shared(leader) as channel:
                totals: meta.DemandTotals = await RaftStub(channel).ExchangeDemand(
                    report, metadata=metadata, timeout=_CALL_DEADLINE_S
                )
        except grpc.aio.AioRpcError as error:
            raise error_of(error) from error
        return totals
