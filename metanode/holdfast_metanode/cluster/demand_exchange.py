"""Exchanges this member's demand for metadata operations with the leader."""

from __future__ import annotations

from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.qos.scheduler import EXCHANGE_INTERVAL_S
from holdfast_metanode.raft.channels import Channels
from holdfast_proto import meta_pb2 as meta

_METHOD = "/holdfast.v1.Raft/ExchangeDemand"
_CALL_DEADLINE_S = 2.0


def sum_demand(member: MemberContext, report: meta.DemandReport) -> meta.DemandTotals:
    """Notes a member's report, and returns the sums over all members."""
    scheduler, now_ms = member.scheduler, member.clock.monotonic_ms()
    return scheduler.demands.exchange(report.id, report.tenants, scheduler.members, now_ms)


class DemandExchange:
    """Sends the leader this member's demand for each rate-limited tenant. While there is no leader,
    the member keeps its current share of each tenant's rate."""

    def __init__(self, member: MemberContext, channels: Channels) -> None:
        self._member = member
        self._channels = channels

    async def run(self) -> None:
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
        return await self._channels.call(
            leader, _METHOD, report, meta.DemandTotals, _CALL_DEADLINE_S
        )
