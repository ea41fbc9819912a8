"""Responds to `ReadActivity`, and records the history that it returns."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from contextlib import suppress
from functools import partial

from holdfast_kvstore.errors import NotFound
from holdfast_metanode.cluster.activity import STEP_S, by_tenant, summarize
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.services.hit_rates import hit_rates
from holdfast_metanode.state.topology.moving import groups_to_move
from holdfast_proto import activity_pb2 as pb
from holdfast_proto import meta_pb2 as meta

_TENANTS_MAX = 1024
"""The most tenants for which one point of the history is recorded."""


def read_activity(
    member: MemberContext, request: pb.ActivityRequest, tenant_number: int | None
) -> pb.ActivityReply:
    """Returns the activity of a tenant, or with None of the cluster. Raises NotLeader."""
    member.require_leader()
    loads = _recent_loads(member)
    reply = pb.ActivityReply(now=pb.Activity(time_ms=member.clock.unix_ms()))
    if request.HasField("history_after_ms"):
        reply.history.extend(member.activity.after(request.history_after_ms, tenant_number))
    rates, tenants = _of_tenants(member, loads.values())
    if tenant_number is not None:
        reply.now.MergeFrom(summarize(tenants.get(tenant_number, []), rates.get(tenant_number)))
        return reply
    reply.now.MergeFrom(_of_cluster(member, loads.values(), rates.get(None)))
    for node_id, load in loads.items():
        reply.nodes[node_id].CopyFrom(summarize([load.traffic]))
    with member.machine.view() as view:
        for number, reports in tenants.items():
            with suppress(NotFound):  # The tenant was deleted a moment ago.
                name = view.tenant_of_number(number).name
                reply.tenants[name].CopyFrom(summarize(reports, rates.get(number)))
    return reply


async def record_history(member: MemberContext) -> None:
    """Adds a point at every step while this member leads. Runs until it is cancelled."""
    await member.jobs.repeat("record_activity", partial(_add_point, member), STEP_S)


async def _add_point(member: MemberContext) -> None:
    if member.leadership.look() is None:
        member.activity.clear()
        return
    loads = _recent_loads(member).values()
    rates, tenants = _of_tenants(member, loads)
    point: dict[int | None, pb.Activity] = {None: _of_cluster(member, loads, rates.get(None))}
    for number, reports in list(tenants.items())[:_TENANTS_MAX]:
        point[number] = summarize(reports, rates.get(number))
        await asyncio.sleep(0)  # Yield, because Raft shares this event loop.
    member.activity.append(member.clock.unix_ms(), point)


def _of_tenants(
    member: MemberContext, loads: Collection[meta.NodeLoad]
) -> tuple[dict[int | None, float], dict[int, list[pb.Traffic]]]:
    """Returns `hit_rates`, and the traffic of each tenant that has some or has a hit rate."""
    with member.machine.view() as view:
        rates = hit_rates(member, view)
    busy = by_tenant(loads)
    return rates, busy | {it: [] for it in rates if it is not None and it not in busy}


def _of_cluster(
    member: MemberContext, loads: Collection[meta.NodeLoad], hit_rate: float | None
) -> pb.Activity:
    activity = summarize([load.traffic for load in loads], hit_rate)
    activity.chunks_to_rebuild = sum(load.chunks_to_rebuild for load in loads)
    with member.machine.view() as view:
        if view.bootstrapped():
            activity.groups_to_move = int(groups_to_move(view.map()).sum())
    return activity


def _recent_loads(member: MemberContext) -> dict[int, meta.NodeLoad]:
    """Returns the loads of the nodes that still report. Others' last rates are stale."""
    silence_ms = max(STEP_S * 1000, 3 * member.config.nodes.heartbeat_interval_ms)
    oldest_ms = member.clock.monotonic_ms() - silence_ms
    return {
        node_id: load
        for node_id, load in member.detector.loads().items()
        if (heard := member.detector.heard_from(node_id)) and heard.at_ms >= oldest_ms
    }
