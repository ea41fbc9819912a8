"""Membership and administration of consumer groups."""

from __future__ import annotations

from contextlib import suppress
from time import monotonic

from kio.schema.errors import ErrorCode

from holdfast import Cluster
from holdfast.errors import PermissionDenied
from holdfast_gateways.kafka import membership
from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import FAILURES, NO_TRANSACTIONS, KafkaError
from holdfast_gateways.kafka.group import EMPTY, PREPARING, Client, Group, covers, size_of
from holdfast_gateways.kafka.peers import node_of
from holdfast_gateways.kafka.session import Call
from holdfast_gateways.runtime.refusals import Refusal
from holdfast_kvstore.objects.access import split_token
from holdfast_kvstore.streams.subscriptions import CONSUMER

_SESSION_MS = range(1000, 1_800_001)
_NAME_MAX = 255
_PROTOCOLS_MAX = 16


async def open_groups(call: Call, name: str, *, waits: bool = True) -> list[Group]:
    """Returns the groups of a name that the key may use, if this gateway coordinates them.

    With `waits`, the request is held during a takeover.
    """
    coordinator, tenant = call.broker.coordinator, call.tenant
    scope = await call.session.check_group(name)
    if waits:
        await coordinator.wait_for_lease(tenant, name)
    groups = coordinator.find(tenant, name, scope)
    if not groups:
        coordinator.adopt(tenant, name, await membership.load(call, name))
    elif not groups[0].storing.locked():
        await membership.store(call, name, groups[0])
    return coordinator.find(tenant, name, scope)


def group_of(call: Call, groups: list[Group], request: Request) -> Group:
    """Returns the group of the member that a request names, or else any, which will refuse it."""
    for group in groups:
        if member := group.members.get(request.member_id):
            member.scope = member.scope or call.session.scope
            return group
    return next((it for it in groups if it.has(request)), groups[0] if groups else Group())


async def find_coordinator(call: Call, request: Request) -> Response:
    """Every gateway gives the same answer."""
    if getattr(request, "key_type", 0) != 0:
        raise KafkaError(ErrorCode.transactional_id_authorization_failed, NO_TRANSACTIONS)
    return node_of(call.broker.peers.coordinator_of(call.tenant, request.key))


async def join(call: Call, request: Request) -> Response:
    """Responds when all members have joined."""
    await open_groups(call, request.group_id)
    if request.session_timeout not in _SESSION_MS:
        raise KafkaError(ErrorCode.invalid_session_timeout)
    names = [request.protocol_type, getattr(request, "group_instance_id", None) or ""]
    is_valid = request.protocol_type and len(request.protocols) <= _PROTOCOLS_MAX
    if not is_valid or max(map(len, names)) > _NAME_MAX:
        raise KafkaError(ErrorCode.inconsistent_group_protocol)
    size = 1 + size_of({it.name: it.metadata for it in request.protocols})
    coordinator, session = call.broker.coordinator, call.session
    try:
        group, arriving = coordinator.place(call.tenant, request, session.scope)
    except KafkaError as error:  # The cluster does not learn of this refusal.
        key_id, _ = split_token(session.caller.login[1]) or ("", "")
        reason = f"group {request.group_id!r}: {error}"
        refusal = Refusal(session.caller.host, key_id, call.tenant, True, "JoinGroup", reason)
        call.broker.refusals.add(refusal)
        raise
    with coordinator.change(call.tenant, request.group_id, group, size):
        client = Client(call.client_id, session.caller.host, session.scope)
        joined = group.join(request, client, monotonic(), arriving)
    return await joined


async def sync(call: Call, request: Request) -> Response:
    """Responds when the leader has sent the assignment, and it is stored."""
    group = group_of(call, await open_groups(call, request.group_id), request)
    size = sum(len(it.assignment) for it in request.assignments)
    with call.broker.coordinator.change(call.tenant, request.group_id, group, size):
        synced = group.sync(request, monotonic())
    response = await synced
    await membership.store(call, request.group_id, group)
    return response


async def heartbeat(call: Call, request: Request) -> Response:
    """Extends a session, and tells the member of a rebalance."""
    group = group_of(call, await open_groups(call, request.group_id), request)
    with call.broker.coordinator.change(call.tenant, request.group_id, group):
        group.check(request, request.generation_id, monotonic(), refused_in=PREPARING)
    return {}


async def leave(call: Call, request: Request) -> Response:
    """Removes the sender, or from version 3 on the members that it names."""
    groups, results = await open_groups(call, request.group_id), []
    if not hasattr(request, "members"):
        group_of(call, groups, request).leave(request, monotonic())
    for member in getattr(request, "members", ()):
        results.append(result := dict(vars(member)))
        try:
            group_of(call, groups, member).leave(member, monotonic())
        except KafkaError as error:
            result.update(call.failed(error))
    for group in groups:
        await membership.store(call, request.group_id, group)
    return {"members": results}


async def describe(call: Call, request: Request) -> Response:
    """A group without members is Empty if it has committed offsets, and otherwise Dead."""

    async def describe_one(name: str) -> Response:
        groups = await open_groups(call, name, waits=False)
        if not groups or not (group := groups[0]).members:
            exists = await call.run(lambda cluster: cluster.streams.committed(name))
            return {"group_state": EMPTY if exists else "Dead", "protocol_type": CONSUMER}
        return {
            "group_state": group.state,
            "protocol_type": group.protocol_type,
            "protocol_data": group.protocol,
            "members": [one.describe(it.protocol) for it in groups for one in it.members.values()],
        }

    results = []
    for name in dict.fromkeys(request.groups):
        try:
            results.append({"group_id": name, **await describe_one(name)})
        except FAILURES as error:
            results.append({"group_id": name, **call.failed(error)})
    return {"groups": results}


async def list_groups(call: Call, request: Request) -> Response:
    """Lists the groups of this gateway. Clients ask every gateway."""
    active = call.broker.coordinator.groups_of(call.tenant)
    topics = {name: [(it, it.topics) for it in groups] for name, groups in active.items()}

    def visible(cluster: Cluster) -> dict[str, Group]:
        found = {name: Group() for name in cluster.streams.groups()}
        scope: tuple[str, ...] = ()
        for name, parts in topics.items():
            with suppress(PermissionDenied):
                if not scope or name not in found:  # The cluster has checked those that it lists.
                    scope = cluster.streams.check_group(name)
                if usable := [group for group, names in parts if covers(scope, names)]:
                    found[name] = usable[0]
        return found

    states = {state.lower() for state in getattr(request, "states_filter", ())}
    groups = [
        {
            "group_id": name,
            "protocol_type": group.protocol_type or CONSUMER,
            "group_state": group.state,
        }
        for name, group in sorted((await call.run(visible)).items())
        if call.broker.peers.is_mine(call.tenant, name)
        if not states or group.state.lower() in states
    ]
    return {"groups": groups}


async def delete(call: Call, request: Request) -> Response:
    """Deletes the committed offsets of groups that have no members."""

    async def delete_one(name: str) -> None:
        if any(it.members for it in await open_groups(call, name, waits=False)):
            raise KafkaError(ErrorCode.non_empty_group)
        await call.run(lambda cluster: cluster.streams.delete_group(name))

    results = [{"group_id": name} for name in dict.fromkeys(request.groups_names)]
    for result in results:
        try:
            await delete_one(result["group_id"])
        except FAILURES as error:
            result.update(call.failed(error))
    return {"results": results}
