"""The scripts for groups and their offsets."""

from tests.support.kafka.group_requests import subscription

_MEMBER_ID_REQUIRED = 79


def _joining(group, topic="events", **fields):
    protocols = [{"Name": "range", "Metadata": subscription([topic])}]
    timeouts = {"SessionTimeoutMs": 60_000, "RebalanceTimeoutMs": 60_000}
    return (
        {"GroupId": group, "ProtocolType": "consumer", "Protocols": protocols} | timeouts | fields
    )


def _member(t, topic="events", *, syncs=True, **fields):
    """Returns the fields that name the only member of a new group."""
    request = _joining(t.new_name(), topic, **fields)
    if (joined := t.call("JoinGroup", **request))["ErrorCode"] == _MEMBER_ID_REQUIRED:
        joined = t.call("JoinGroup", **request, MemberId=joined["MemberId"])
    assert not joined["ErrorCode"]
    member = {"GroupId": request["GroupId"], "MemberId": joined["MemberId"], **fields}
    member |= dict.fromkeys(("GenerationId", "GenerationIdOrMemberEpoch"), joined["GenerationId"])
    if syncs:
        assignments = [{"MemberId": joined["MemberId"], "Assignment": bytes(10)}]
        assert not t.call("SyncGroup", **member, Assignments=assignments)["ErrorCode"]
    return member


def _impostors(member):
    return {
        "wrong generation": member | {"GenerationId": 9, "GenerationIdOrMemberEpoch": 9},
        "wrong member": member | {"MemberId": "nobody"},
        "no member": member | {"MemberId": ""},
        "missing group": member | {"GroupId": member["GroupId"] + "-missing"},
        "empty group name": member | {"GroupId": ""},
    }


def _commit(t, name, **member):
    partitions = [{"CommittedOffset": 5, "CommittedMetadata": "note"}]
    t.call("OffsetCommit", **member, Topics=[t.named(name, partitions)])
    return member["GroupId"]


def find_coordinator(t):
    for label, key, kind in (
        ("group", t.name, 0),
        ("empty name", "", 0),
        ("transaction", t.name, 1),
        ("share", t.name, 2),
    ):
        t.ask(label, Key=key, KeyType=kind, CoordinatorKeys=[key, "other"])
    t.ask("no keys", CoordinatorKeys=[])


def join_group(t):
    request = _joining(t.name)
    joined = t.ask("first", **request)
    if joined["ErrorCode"]:
        joined = t.ask("with its id", **request, MemberId=joined["MemberId"])
    t.ask("again", **request, MemberId=joined["MemberId"])
    for label, fields in {
        "wrong member": {"MemberId": "nobody"},
        "wrong member of a missing group": {"GroupId": "missing", "MemberId": "nobody"},
        "empty group name": {"GroupId": ""},
        "short session": {"SessionTimeoutMs": 999},
        "long session": {"SessionTimeoutMs": 1_800_001},
        "other type": {"ProtocolType": "connect"},
        "other protocol": {"Protocols": [{"Name": "other", "Metadata": subscription(["events"])}]},
        "no type": {"GroupId": t.new_name(), "ProtocolType": ""},
        "no protocols": {"GroupId": t.new_name(), "Protocols": []},
    }.items():
        t.ask(label, **request | fields)
    if t.version >= 5:
        t.ask("static", **_joining(t.new_name(), GroupInstanceId="one"))
        member = _member(t, GroupInstanceId="one")
        t.ask("restarted", **_joining(member["GroupId"], GroupInstanceId="one"))
        t.ask("fenced", **_joining(member["GroupId"]) | member)


def sync_group(t):
    protocol = {"ProtocolType": "consumer", "ProtocolName": "range"}
    member = _member(t, syncs=False) | protocol
    for label, fields in _impostors(member).items():
        t.ask(label, **fields)
    if t.version >= 5:
        t.ask("other type", **member | {"ProtocolType": "connect"})
        t.ask("other protocol", **member | {"ProtocolName": "other"})
        t.ask("no protocol", **member | {"ProtocolName": None})
    assignments = [{"MemberId": it, "Assignment": b"all"} for it in (member["MemberId"], "nobody")]
    t.ask("leader", **member, Assignments=assignments)
    t.ask("again", **member)
    t.ask("no assignment", **_member(t, syncs=False), **protocol)


def heartbeat(t):
    t.ask("before the assignment", **_member(t, syncs=False))
    t.ask("member", **(member := _member(t, GroupInstanceId="one")))
    for label, fields in _impostors(member).items():
        t.ask(label, **fields)
    t.ask("wrong instance", **member | {"GroupInstanceId": "two"})


def leave_group(t):
    member = _member(t)
    for label, fields in (_impostors(member) | {"again": member}).items():
        t.ask(label, **fields, Members=[fields])
    if t.version >= 3:
        static = _member(t, GroupInstanceId="one")
        t.ask("nobody", GroupId=static["GroupId"])
        t.ask("fenced", **static, Members=[static | {"MemberId": "nobody"}])
        t.ask("by instance", **static, Members=[{"GroupInstanceId": "one", "Reason": "test"}])


def _groups(t):
    name, left = t.topic(), _member(t)
    _commit(t, name, **left)
    t.call("LeaveGroup", **left)
    return {
        "stable": _member(t, GroupInstanceId="one")["GroupId"],
        "completing": _member(t, syncs=False)["GroupId"],
        "left": left["GroupId"],
        "only offsets": _commit(t, name, GroupId=t.new_name()),
        "missing group": "missing",
        "empty group name": "",
    }


def describe_groups(t):
    for label, group in (groups := _groups(t)).items():
        t.ask(label, Groups=[group])
    t.ask("operations", Groups=[groups["stable"]], IncludeAuthorizedOperations=True)


def list_groups(t):
    labels = {group: label for label, group in _groups(t).items()}
    for label, fields in {
        "all": {},
        "states": {"StatesFilter": ["stable", "Empty", "unknown"]},
        "classic": {"TypesFilter": ["Classic"]},
        "other types": {"TypesFilter": ["consumer", "unknown"]},
    }.items():
        response = t.call("ListGroups", t.version, **fields)
        own = [it for it in response["Groups"] if it["GroupId"].startswith(f"{t.name}-")]
        t.note(
            label, response | {"Groups": [it | {"GroupId": labels[it["GroupId"]]} for it in own]}
        )


def delete_groups(t):
    for label, group in (groups := _groups(t)).items():
        t.ask(label, GroupsNames=[group])
    t.ask("again", GroupsNames=[groups["left"]] * 2)


def offset_commit(t):
    def send(label, member, topic, partition=0, offset=5, metadata="note"):
        item = {"PartitionIndex": partition, "CommittedOffset": offset}
        t.ask(label, **member, Topics=[t.named(topic, [item | {"CommittedMetadata": metadata}])])
        t.note(f"{label}, stored", t.call("OffsetFetch", GroupId=member["GroupId"], Topics=None))

    name, alone = t.topic(), {"GroupId": t.name}
    send("no group", alone, name)
    for label, topic, partition in t.places(name):
        send(label, alone, topic, partition)
    for length in (4096, 4097):
        send(f"metadata of {length}", alone, name, metadata="m" * length)
    send("null metadata", alone, name, metadata=None)
    for offset in (2**63 - 1, -2, -(2**63), -1):
        send(f"offset {offset}", alone, name, offset=offset)
    t.ask("no topics", **alone)
    send("before the assignment", _member(t, name, syncs=False), name)
    send("member", member := _member(t, name), name)
    send("outsider", {"GroupId": member["GroupId"]}, name, offset=6)
    for label, fields in _impostors(member).items():
        send(label, fields, name, offset=7)


def offset_fetch(t):
    def send(label, group, topics):
        fields = {"GroupId": group, "Topics": topics}
        t.ask(label, **fields, Groups=[fields, fields | {"GroupId": "other"}], RequireStable=True)

    group = _commit(t, name := t.topic(), GroupId=t.name)
    send("named", group, both := [t.named(name, PartitionIndexes=[0, 1])])
    for label, topic, partition in t.places(name):
        send(label, group, [t.named(topic, PartitionIndexes=[partition])])
    send("missing group", "missing", both)
    send("empty group name", "", both)
    send("no topics", group, [])
    if t.version >= 2:
        send("all", group, None)


def offset_delete(t):
    def send(label, group, topic, partition=0):
        t.ask(label, GroupId=group, Topics=[t.named(topic, [{"PartitionIndex": partition}])])

    group = _commit(t, name := t.topic(), GroupId=t.name)
    for label, topic, partition in t.places(name):
        send(label, group, topic, partition)
    send("not committed", group, name, 1)
    send("committed", group, name)
    t.note("stored", t.call("OffsetFetch", GroupId=group, Topics=None))
    send("subscribed", _commit(t, name, **_member(t, name)), name)
    send("missing group", "missing", name)
    send("empty group name", "", name)
