"""Membership and administration of consumer groups."""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from time import monotonic

from kio.schema.errors import ErrorCode

from holdfast import Cluster
from holdfast.errors import PermissionDenied
from holdfast_gateways.kafka import membership
from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import FAILURES, NO_TRANSACTIONS, KafkaError
from holdfast_gateways.kafka.group import EMPTY, PREPARING, STABLE, Client, Group, covers, size_of
from holdfast_gateways.kafka.peers import node_of
from holdfast_gateways.kafka.session import Call
from holdfast_gateways.runtime.refusals import Refusal
from holdfast_kvstore.objects.access import split_token
from holdfast_kvstore.streams.subscriptions import CONSUMER, subscribed

SESSION_MS = range(1000, 1_800_001)
_NAME_MAX = 255
_PROTOCOLS_MAX = 16
_GROUP, _TRANSACTION = 0, 1
_CLASSIC = "classic"
_UNASSIGNED = {"member_metadata": b"", "member_assignment": b""}


async def open_groups(
    call: Call, name: str, *, waits: bool = True, as_member: bool = True
) -> list[Group]:
    """Returns the groups named `name` that the key may use, if this gateway coordinates them.

    With `waits`, the request waits while this gateway takes the group over from another. Without
    `as_member`, it may only look at the groups.
    """
    coordinator, tenant = call.broker.coordinator, call.tenant
    scope = await call.session.check_group(name, as_member=as_member)
    if waits:
        await coordinator.wait_for_lease(tenant, name)
    groups = coordinator.find(tenant, name, scope)
    if not groups:
        coordinator.adopt(tenant, name, await membership.load(call, name))
    elif as_member and not groups[0].storing.locked():
        await membership.store(call, name, groups[0])
    return coordinator.find(tenant, name, scope)


def group_of(call: Call, groups: list[Group], request: Request) -> Group:
    """Returns the group of the request's member. If the member is unknown, it returns an arbitrary
    group, which will then refuse the request."""
    for group in groups:
        if member := group.members.get(request.member_id):
            member.scope = member.scope or call.session.scope
            return group
    return next((it for it in groups if it.has(request)), groups[0] if groups else Group())


async def find_coordinator(call: Call, request: Request) -> Response:
    """Returns the gateway that coordinates each group. All gateways give the same response."""

    def find(key: str) -> Response:
        if (kind := getattr(request, "key_type", _GROUP)) == _GROUP:
            return node_of(call.broker.peers.coordinator_of(call.tenant, key))
        error = KafkaError(ErrorCode.invalid_request, "only groups have coordinators")
        if kind == _TRANSACTION:
            # librdkafka stops retrying only at this code. The Java client would hide the error
            # message that comes with it, so that client gets UNSUPPORTED_VERSION.
            code = ErrorCode.transactional_id_authorization_failed
            is_java = call.session.client_software == "apache-kafka-java"
            error = KafkaError(ErrorCode.unsupported_version if is_java else code, NO_TRANSACTIONS)
        return {**call.failed(error), "node_id": -1, "port": -1}

    if call.version < 4:
        return find(request.key)
    return {"coordinators": [{"key": key, **find(key)} for key in request.coordinator_keys]}


async def join(call: Call, request: Request) -> Response:
    """Responds when all members have joined."""
    try:
        return await _join(call, request)
    except FAILURES as error:
        return {**call.failed(error), "member_id": request.member_id}


async def _join(call: Call, request: Request) -> Response:
    await open_groups(call, request.group_id)
    if request.session_timeout not in SESSION_MS:
        raise KafkaError(ErrorCode.invalid_session_timeout)
    names = [request.protocol_type, getattr(request, "group_instance_id", None) or ""]
    is_valid = request.protocol_type and len(request.protocols) <= _PROTOCOLS_MAX
    if not is_valid or max(map(len, names)) > _NAME_MAX:
        raise KafkaError(ErrorCode.inconsistent_group_protocol)
    # A client that commits automatically ignores a refused commit, but it reports a refused join.
    topics = subscribed(request.protocol_type, (it.metadata for it in request.protocols))
    await call.run(lambda cluster: cluster.streams.check_can_commit(request.group_id, topics))
    size = 1 + size_of({it.name: it.metadata for it in request.protocols})
    coordinator, session = call.broker.coordinator, call.session
    new_id = f"{call.client_id[:64]}-{uuid.uuid4()}"
    is_offered = coordinator.take_offer(call.tenant, request.group_id, request.member_id)
    if is_offered:
        new_id, request.member_id = request.member_id, ""
    try:
        group, arriving = coordinator.place(call.tenant, request, session.scope)
    except KafkaError as error:  # The cluster never sees this refusal, so audit it here.
        key_id, _ = split_token(session.caller.login[1]) or ("", "")
        reason = f"group {request.group_id!r}: {error}"
        refusal = Refusal(session.caller.host, key_id, call.tenant, True, "JoinGroup", reason)
        call.broker.refusals.add(refusal)
        raise
    if call.version >= 4 and not (request.member_id or is_offered or names[1]):
        group.check_protocols(request, None)
        coordinator.offer(call.tenant, request.group_id, new_id)
        return {"error_code": ErrorCode.member_id_required, "member_id": new_id}
    client = Client(call.client_id, session.caller.host, session.scope, new_id, call.version >= 9)
    with coordinator.change(call.tenant, request.group_id, group, size):
        joined = group.join(request, client, monotonic(), arriving)
    return await joined


async def sync(call: Call, request: Request) -> Response:
    """Responds when the leader has sent the assignment, and it is stored."""
    if call.version >= 5 and None in (request.protocol_type, request.protocol_name):
        raise KafkaError(ErrorCode.inconsistent_group_protocol)
    group = group_of(call, await open_groups(call, request.group_id), request)
    size = sum(len(it.assignment) for it in request.assignments)
    with call.broker.coordinator.change(call.tenant, request.group_id, group, size):
        synced = group.sync(request, monotonic())
    response = await synced
    if "error_code" not in response:
        agreed = {"protocol_type": group.protocol_type, "protocol_name": group.protocol}
        response = {**response, **agreed}
    await membership.store(call, request.group_id, group)
    return response


async def heartbeat(call: Call, request: Request) -> Response:
    """Extends a member's session, or reports that the group is rebalancing."""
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
    """Describes groups. One without members is Empty if it has committed offsets, else Dead."""

    async def describe_one(name: str) -> Response:
        groups = await open_groups(call, name, waits=False, as_member=False)
        if not groups or not (group := groups[0]).members:
            if await call.run(lambda it: it.streams.committed(name, with_negative=True)):
                return {"group_state": EMPTY, "protocol_type": CONSUMER}
            missing = KafkaError(ErrorCode.group_id_not_found, f"group {name!r} does not exist")
            return {"group_state": "Dead", **(call.failed(missing) if call.version >= 6 else {})}
        return {
            "group_state": group.state,
            "protocol_type": group.protocol_type,
            "protocol_data": group.protocol if group.state == STABLE else "",
            "members": [
                one.describe(it.protocol) | ({} if it.state == STABLE else _UNASSIGNED)
                for it in groups
                for one in it.members.values()
            ],
        }

    return {"groups": await _for_each(call, request.groups, describe_one)}


async def list_groups(call: Call, request: Request) -> Response:
    """Lists the groups that this gateway coordinates. Clients ask every gateway."""
    active = call.broker.coordinator.groups_of(call.tenant)
    topics = {name: [(it, it.topics) for it in groups] for name, groups in active.items()}

    def visible(cluster: Cluster) -> dict[str, Group]:
        found = {name: Group() for name in cluster.streams.groups()}
        scope: tuple[str, ...] = ()
        for name, parts in topics.items():
            with suppress(PermissionDenied):
                # A name in `found` needs no permission check, because `streams.groups` returns only
                # groups that the key may use. One check is still needed to get `scope`.
                if not scope or name not in found:
                    scope = cluster.streams.check_group(name, as_member=False)
                if usable := [group for group, names in parts if covers(scope, names)]:
                    found[name] = usable[0]
        return found

    states = {state.lower() for state in getattr(request, "states_filter", ())}
    if _CLASSIC not in map(str.lower, getattr(request, "types_filter", ()) or [_CLASSIC]):
        return {}
    groups = [
        {
            "group_id": name,
            "protocol_type": group.protocol_type or CONSUMER,
            "group_state": group.state,
            "group_type": _CLASSIC,
        }
        for name, group in sorted((await call.run(visible)).items())
        if call.broker.peers.is_mine(call.tenant, name)
        if not states or group.state.lower() in states
    ]
    return {"groups": groups}


async def delete(call: Call, request: Request) -> Response:
    """Deletes the committed offsets of groups that have no members."""

    async def delete_one(name: str) -> Response:
        if any(it.members for it in await open_groups(call, name, waits=False)):
            raise KafkaError(ErrorCode.non_empty_group)
        await call.run(lambda cluster: cluster.streams.delete_group(name))
        return {}

    return {"results": await _for_each(call, request.groups_names, delete_one)}


async def _for_each(
    call: Call, names: list[str], action: Callable[[str], Awaitable[Response]]
) -> list[Response]:
    results: list[Response] = []
    for name in dict.fromkeys(names):
        try:
            results.append({"group_id": name, **await action(name)})
        except FAILURES as error:
            results.append({"group_id": name, **call.failed(error)})
    return results
