"""The APIs of the Kafka gateway."""

import itertools
from dataclasses import fields, is_dataclass
from datetime import timedelta
from uuid import UUID

from holdfast import Record, encode_batch
from holdfast_gateways.kafka.topic_ids import uuid_of
from tests.security.matrix.caller import Failed
from tests.security.matrix.framework import NO_KEY, Protocol, Row
from tests.support.kafka import group_requests
from tests.support.kafka.any_request import BY_NAME, ask
from tests.support.kafka.clients import WAIT_S, Wire
from tests.support.metanode.member_processes import wait_until

_CODES = {
    "topic_authorization_failed": "permission_denied",
    "group_authorization_failed": "permission_denied",
    "sasl_authentication_failed": "forbidden",
    "unknown_server_error": "internal",
}
_VERSIONS = {"Produce": 12, "Fetch": 12, "OffsetCommit": 9, "DeleteTopics": 5, "Metadata": 9}
"""The last ones that name topics, or a single group or member, or that kio has."""
_VERSIONS |= {"OffsetFetch": 7, "FindCoordinator": 3, "LeaveGroup": 2, "SyncGroup": 4}
_VERSIONS |= {"ApiVersions": 4, "DeleteGroups": 2, "DescribeGroups": 5}
_TIMEOUT = timedelta(seconds=60)
_LOOKS = "read topic=*"
_GROUPS = f"{_LOOKS}; groups"
_numbers = itertools.count()
_ROWS = {}


class _Wire(Wire):
    def __init__(self, cell):
        self._source = cell.caller.address
        super().__init__(cell.caller.addresses["kafka"])

    def connect(self, address):
        self.bind((self._source, 0))
        super().connect(address)


def _errors(value):
    if isinstance(value, tuple):
        return [error for it in value for error in _errors(it)]
    if not is_dataclass(value):
        return []
    own = [value.error_code.name] if getattr(value, "error_code", 0) else []
    return own + _errors(tuple(getattr(value, it.name) for it in fields(value)))


def _checked(response):
    for error in _errors(response):
        raise Failed(_CODES.get(error, error), response)
    return response


def _ask_until_served(wire, name, version, values):
    """A gateway that has just started has no lease for its groups yet, and clients ask again."""
    replies = []

    def is_served():
        replies.append(ask(wire, name, version, **values))
        return "coordinator_not_available" not in _errors(replies[-1])

    wait_until("the gateway coordinates groups", is_served, WAIT_S)
    return replies[-1]


def _send(cell, name, values):
    api = BY_NAME[name]
    version = values.get("version", _VERSIONS.get(name, api.versions[-1]))
    try:
        with _Wire(cell) as wire:
            if not api.is_open or name == "SaslAuthenticate":
                reply = _checked(wire.log_in(cell.key.id, cell.key.secret))
            if name != "SaslAuthenticate":
                reply = _ask_until_served(wire, name, version, values)
            return _checked(reply)
    except ConnectionResetError:
        raise Failed("closed", "the gateway has closed the connection") from None


def _row(name, needs, record="", changes="", shows="", given=None, reaches="", **values):
    def call(cell):
        prepared = cell.given or {}
        named = {"groups": [prepared["group_id"]]} if prepared else {}
        return _send(cell, name.partition(":")[0], values | prepared | named)

    _ROWS[name] = Row(call, needs, record, changes, shows, given, reaches)


def _member(cell):
    """Returns the fields that name a member of a new group, which consumes the topic."""
    group = f"group-{next(_numbers)}"
    with _Wire(cell) as wire:
        wire.log_in(cell.key.id, cell.key.secret)
        joined = _checked(group_requests.join(wire, group, topics=["lake"]))
        group_requests.sync(wire, group, joined, b"marked-member")
    return {"group_id": group, "member_id": joined.member_id, "generation_id": joined.generation_id}


def _has_left(cell):
    return not cell.tenant.cluster.streams.membership(cell.given["group_id"])


def _join(cell):
    """A new static member of a group of its own needs no second request."""
    values = {
        "group_id": f"group-{next(_numbers)}",
        "session_timeout": _TIMEOUT,
        "rebalance_timeout": _TIMEOUT,
        "member_id": "",
        "group_instance_id": "instance",
        "protocol_type": "consumer",
        "protocols": [{"name": "range", "metadata": group_requests.subscription(["lake"])}],
    }
    return _send(cell, "JoinGroup", values)


def _topics(**partition):
    return [{"name": "lake", "topic": "lake", "partitions": [{"partition_index": 0, **partition}]}]


_TOPIC = {"resource_type": 2, "resource_name": "lake"}
_SETTING = [
    _TOPIC | {"configs": [{"name": "retention.ms", "value": "999999", "config_operation": 0}]}
]
_MEMBER = {"given": _member, "reaches": "read topic"}
_row("ApiVersions", NO_KEY, client_software_name="a", client_software_version="1")
_row("SaslHandshake", NO_KEY, mechanism="PLAIN")
_row("SaslAuthenticate", "")
_row("DescribeCluster", "", include_cluster_authorized_operations=False)
_row("FindCoordinator", "", key="group")
_row("InitProducerId", "", transactional_id=None, transaction_timeout=_TIMEOUT)
_ALL = {
    "include_cluster_authorized_operations": False,
    "include_topic_authorized_operations": False,
}
_row("Metadata", "any topic", topics=[{"name": "lake"}], **_ALL)
_row("Metadata: all", "", shows="hidden-topic", topics=None, **_ALL)
_row(
    "Produce",
    "write topic",
    "AppendRecords lake",
    "topics",
    acks=-1,
    timeout=_TIMEOUT,
    topic_data=[
        {
            "name": "lake",
            "partition_data": [{"index": 0, "records": encode_batch([Record(b"new")])}],
        }
    ],
)
_row(
    "Fetch",
    "read topic",
    "Fetch lake",
    shows="marked-record",
    replica_id=-1,
    max_wait=timedelta(0),
    min_bytes=0,
    topics=_topics(partition=0, fetch_offset=0, partition_max_bytes=999),
    forgotten_topics_data=[],
)
_row(
    "ListOffsets",
    "any topic",
    replica_id=-1,
    isolation_level=0,
    topics=_topics(timestamp=-1),
)
_row(
    "DeleteRecords",
    "delete topic",
    "DeleteRecords",
    "topics",
    topics=_topics(offset=1),
    timeout=_TIMEOUT,
)
_row(
    "CreateTopics",
    "manage topic=lake-new",
    "CreateTopic",
    "topics",
    topics=[
        {"name": "lake-new", "num_partitions": 1, "replication_factor": 1}
        | {"assignments": [], "configs": []}
    ],
)
_row(
    "DeleteTopics", "manage topic", "DeleteTopic", "topics", topic_names=["lake"], timeout=_TIMEOUT
)
_row(
    "CreatePartitions",
    "manage topic",
    "UpdateTopic",
    "topics",
    topics=[{"name": "lake", "count": 2, "assignments": None}],
    timeout=_TIMEOUT,
    validate_only=False,
)
_row("DescribeConfigs", "any topic", resources=[_TOPIC | {"configuration_keys": None}])
for _name in ("AlterConfigs", "IncrementalAlterConfigs"):
    _row(_name, "manage topic", "UpdateTopic", "topics", resources=_SETTING, validate_only=False)
_row(
    "OffsetCommit",
    "read topic; groups",
    "",
    "topics",
    group_id="group",
    member_id="",
    topics=_topics(committed_offset=1, committed_metadata=""),
)
_row("OffsetFetch", _LOOKS, shows="marked-offset", group_id="group", topics=None)
_row(
    "OffsetDelete",
    "read topic; groups",
    "DeleteOffsets",
    "topics",
    group_id="group",
    topics=_topics(),
)
_row(
    "DeleteGroups", _GROUPS, "DeleteOffsets", "topics", reaches="read topic", groups_names=["group"]
)
_row("ListGroups", "", shows="hidden-group", states_filter=[])
_row("DescribeLogDirs", "", shows="hidden-topic", topics=None)
_ROWS["JoinGroup"] = Row(_join, "read topic; groups")
_row("SyncGroup", _GROUPS, shows="marked-member", assignments=[], **_MEMBER)
_row("Heartbeat", _GROUPS, **_MEMBER)
_row("LeaveGroup", _GROUPS, changes=_has_left, **_MEMBER)
_row(
    "DescribeGroups", _LOOKS, shows="marked-member", include_authorized_operations=False, **_MEMBER
)
_row(
    "Metadata: first use",
    "any topic=lake-new",
    "CreateTopic",
    "topics",
    reaches="manage topic=lake-new",
    topics=[{"name": "lake-new"}],
)


def _by_id(name, version, reaches, record="", changes="", shows="", needs=""):
    """A key that does not cover the topic is not refused: it is told that the id is unknown."""

    def call(cell):
        topic_id = UUID(bytes=uuid_of(cell.tenant.cluster.streams.describe("lake").id))
        place = {"records": encode_batch([Record(b"new")]), "partition_max_bytes": 999}
        partitions = [place | {"committed_offset": 1}]
        topic = {"topic_id": topic_id, "partitions": partitions, "partition_data": partitions}
        group = {"group_id": "group", "topics": [topic | {"partition_indexes": [0]}]}
        values = {"version": version, "acks": -1, "topic_data": [topic], "groups": [group]}
        return _send(cell, name, values | group)

    _ROWS[f"{name}: by id"] = Row(call, needs, record, changes, shows, reaches=reaches)


_by_id("Metadata", 13, "any topic")
_by_id("Produce", 13, "write topic", "AppendRecords lake", "topics")
_by_id("Fetch", 18, "read topic", "Fetch lake", shows="marked-record")
_by_id("OffsetCommit", 10, "read topic", changes="topics", needs=_GROUPS)
_by_id("OffsetFetch", 10, "read topic", shows="marked-offset")
_by_id("DeleteTopics", 6, "manage topic", "DeleteTopic", "topics")

KAFKA = Protocol("kafka", list(BY_NAME), _ROWS)
