"""Keeps the members of groups in the cluster, so that a group can move without a rebalance.

A stored membership that is missing or out of date is safe: a member that it does not describe
correctly is refused, and starts a rebalance. Every call uses the key of a client of the group.
"""

from __future__ import annotations

import math
from time import monotonic

import structlog
from google.protobuf.message import DecodeError

from holdfast.errors import HoldfastError, Unauthenticated
from holdfast_gateways.kafka.group import EMPTY, MEMBERS_MAX, STABLE, TIMEOUT_S_MAX, Group, Member
from holdfast_gateways.kafka.session import Call
from holdfast_kvstore.streams.limits import MEMBERSHIP_MS
from holdfast_proto import streams_pb2 as pb

_LIFETIME_S = MEMBERSHIP_MS / 1000
_RENEWAL_S = _LIFETIME_S / 5
_RETRY_S = 5.0
_LOG = structlog.get_logger("gateway")


async def load(call: Call, name: str) -> Group:
    """Returns the stored group, which is empty if there is none."""
    group = await call.run(lambda cluster: _decode(cluster.streams.membership(name)))
    if group.members:
        now_s = monotonic()
        group.hold(now_s)
        group.store_due_s, group.stored_until_s = now_s + _RENEWAL_S, now_s + _LIFETIME_S
    return group


async def store(call: Call, name: str, group: Group) -> None:
    """Stores a group that has changed or needs renewal. A failure is only logged."""
    async with group.storing:
        now_s = monotonic()
        is_needed = group.state == STABLE or (group.state == EMPTY and now_s < group.stored_until_s)
        if not is_needed or now_s < group.store_due_s:
            return
        if data := _encode(group):
            group.stored_until_s = now_s + _LIFETIME_S
        retry_s = group.store_due_s = now_s + _RETRY_S
        try:
            await call.run(lambda cluster: cluster.streams.store_membership(name, data))
            if not data:
                group.stored_until_s = -math.inf
        except Unauthenticated:
            raise
        except HoldfastError as error:
            _LOG.warning("cannot store a group's members", group=name, reason=error.message)
            if error.retryable:
                return
        if group.store_due_s == retry_s:  # A different time means that the group changed again.
            group.store_due_s = now_s + _RENEWAL_S


def _encode(group: Group) -> bytes:
    if not group.members:
        return b""
    record = pb.GroupMembership(
        generation=group.generation,
        leader=group.leader,
        protocol_type=group.protocol_type,
        protocol=group.protocol,
    )
    for member in group.members.values():
        record.members.add(
            id=member.id,
            instance_id=member.instance_id,
            client_id=member.client_id,
            host=member.host,
            protocols=member.protocols.keys(),
            metadata=member.protocols.values(),
            assignment=member.assignment,
            session_s=member.session_s,
            rebalance_s=member.rebalance_s,
        )
    return record.SerializeToString()


def _decode(data: bytes) -> Group:
    """Parses a stored membership. Any client can store one, so an invalid one counts as empty."""
    try:
        record = pb.GroupMembership.FromString(data)
    except DecodeError:
        return Group()
    if not 0 < len(record.members) <= MEMBERS_MAX or not all(
        record.protocol in it.protocols
        and len(it.protocols) == len(it.metadata)
        and it.session_s <= TIMEOUT_S_MAX
        and it.rebalance_s <= TIMEOUT_S_MAX
        for it in record.members
    ):
        return Group()
    group = Group()
    group.state, group.generation, group.leader = STABLE, record.generation, record.leader
    group.protocol_type, group.protocol = record.protocol_type, record.protocol
    for it in record.members:
        group.members[it.id] = Member(
            it.id,
            it.instance_id if it.HasField("instance_id") else None,
            client_id=it.client_id,
            host=it.host,
            protocols=dict(zip(it.protocols, it.metadata, strict=True)),
            assignment=it.assignment,
            session_s=it.session_s,
            rebalance_s=it.rebalance_s,
            knows_id=True,
        )
    return group
