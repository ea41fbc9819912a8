"""The APIs of the Kafka gateway."""

import itertools
from dataclasses import fields, is_dataclass
from datetime import timedelta
from typing import get_args, get_type_hints

from kio.index import load_request_schema

from holdfast import Record, encode_batch
from holdfast_gateways.kafka.apis import APIS
from tests.client.gateways.kafka import group_requests
from tests.client.gateways.kafka.clients import Wire
from tests.security.matrix.caller import Failed
from tests.security.matrix.framework import NO_KEY, Protocol, Row

_BY_NAME = {api.name: api for api in APIS.values()}
_CODES = {
    "topic_authorization_failed": "permission_denied",
    "group_authorization_failed": "permission_denied",
    "sasl_authentication_failed": "forbidden",
    "unknown_server_error": "internal",
}
_TIMEOUT = timedelta(seconds=60)
_GROUPS = "read topic=*"
_numbers = itertools.count()
_ROWS = {}


class _Wire(Wire):
    def __init__(self, cell):
        self._source = cell.caller.address
        super().__init__(cell.caller.addresses["kafka"])

    def connect(self, address):
        self.bind((self._source, 0))
        super().connect(address)


def _build(kind, values):
    """Makes a message of kio from dictionaries and lists."""
    hints = get_type_hints(kind)

    def convert(hint, value):
        if not isinstance(value, list):
            return value
        inner = get_args(hint)[0]
        inner = inner if is_dataclass(inner) else (get_args(inner) or [inner])[0]
        return tuple(_build(inner, it) if isinstance(it, dict) else it for it in value)

    return kind(**{name: convert(hints[name], values[name]) for name in values if name in hints})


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


def _send(cell, name, values):
    api = _BY_NAME[name]
    version = 2 if name == "LeaveGroup" else api.versions[-1]  # Later ones take many members.
    try:
        with _Wire(cell) as wire:
            if not api.is_open or name == "SaslAuthenticate":
                reply = _checked(wire.log_in(cell.key.id, cell.key.secret))
            if name != "SaslAuthenticate":
                reply = wire.call(_build(load_request_schema(api.key, version), values))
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
_row("ListOffsets", "any topic", replica_id=-1, isolation_level=0, topics=_topics(timestamp=-1))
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
    "read topic",
    "",
    "topics",
    group_id="group",
    member_id="",
    topics=_topics(committed_offset=1, committed_metadata=""),
)
_row("OffsetFetch", _GROUPS, shows="marked-offset", group_id="group", topics=None)
_row("OffsetDelete", "read topic", "DeleteOffsets", "topics", group_id="group", topics=_topics())
_row(
    "DeleteGroups", _GROUPS, "DeleteOffsets", "topics", reaches="read topic", groups_names=["group"]
)
_row("ListGroups", "", shows="hidden-group", states_filter=[])
_ROWS["JoinGroup"] = Row(_join, "read topic")
_row("SyncGroup", _GROUPS, shows="marked-member", assignments=[], **_MEMBER)
_row("Heartbeat", _GROUPS, **_MEMBER)
_row("LeaveGroup", _GROUPS, changes=_has_left, **_MEMBER)
_row(
    "DescribeGroups", _GROUPS, shows="marked-member", include_authorized_operations=False, **_MEMBER
)

KAFKA = Protocol("kafka", list(_BY_NAME), _ROWS)
