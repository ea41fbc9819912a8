"""Exchanges this member's demand for metadata operations with the leader."""

from __future__ import annotations

from functools import partial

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


async def exchange_demand(member: MemberContext, channels: Channels) -> None:
    """Sends the leader this member's demand for each rate-limited tenant, until it is cancelled.
    While there is no leader, the member keeps its current share of each tenant's rate."""
    step = partial(_exchange, member, channels)
    await member.jobs.repeat("exchange_demand", step, EXCHANGE_INTERVAL_S)


async def _exchange(member: MemberContext, channels: Channels) -> None:
    member.scheduler.members = max(1, len(member.peer_addresses.addresses()))
    if not (demands := member.scheduler.take_demands()):
        return
    report = meta.DemandReport(id=member.config.member.id, tenants=demands)
    if member.leads():
        member.scheduler.apply_totals(demands, sum_demand(member, report))
    elif (leader := member.leader_address()) is not None:
        totals = await channels.call(leader, _METHOD, report, meta.DemandTotals, _CALL_DEADLINE_S)
        member.scheduler.apply_totals(demands, totals)
