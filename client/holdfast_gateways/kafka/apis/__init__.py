"""The supported APIs, each with its versions, limits and handler."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from kio.schema.errors import ErrorCode

from holdfast_gateways.kafka.apis import commits, configs, groups, login, offsets, records, topics
from holdfast_gateways.kafka.codec import API_VERSIONS, Request, Response
from holdfast_gateways.kafka.session import Call

PRODUCE, SASL_AUTHENTICATE = 0, 36


@dataclass(frozen=True, slots=True)
class Api:
    """A handler returns None if the client expects no response."""

    key: int
    name: str
    versions: range
    handler: Callable[[Call, Request], Awaitable[Response | None]]
    retriable: ErrorCode = ErrorCode.request_timed_out
    """The code after which clients send the request again."""
    bytes_max: int = 1 << 20
    has_error_code: bool = False
    """Whether the response can report an error that the handler raises."""
    is_open: bool = False
    """Whether it is served before authentication."""
    waits: bool = False
    """Whether it lasts as long as the client likes."""


async def api_versions(call: Call, request: Request) -> Response:
    """Like Kafka, it lists Produce from version 0, without which librdkafka does not compress."""
    listed = [
        {
            "api_key": api.key,
            "min_version": 0 if api.key == PRODUCE else api.versions[0],
            "max_version": api.versions[-1],
        }
        for api in APIS.values()
    ]
    return {"api_keys": listed}


_open = partial(Api, bytes_max=4096, has_error_code=True, is_open=True)
_partitions = partial(Api, retriable=ErrorCode.not_leader_or_follower)
_groups = partial(Api, retriable=ErrorCode.coordinator_not_available)
_group = partial(_groups, has_error_code=True)
APIS = {
    api.key: api
    for api in (
        Api(PRODUCE, "Produce", range(3, 8), records.produce, bytes_max=16 << 20),
        _partitions(1, "Fetch", range(4, 12), records.fetch, waits=True),
        _partitions(2, "ListOffsets", range(1, 6), records.list_offsets),
        Api(3, "Metadata", range(9), topics.metadata, ErrorCode.leader_not_available),
        Api(8, "OffsetCommit", range(2, 8), commits.commit, ErrorCode.coordinator_load_in_progress),
        _groups(9, "OffsetFetch", range(1, 6), offsets.fetch),
        _group(10, "FindCoordinator", range(3), groups.find_coordinator),
        _group(11, "JoinGroup", range(6), groups.join, waits=True),
        _group(12, "Heartbeat", range(4), groups.heartbeat),
        _group(13, "LeaveGroup", range(4), groups.leave),
        _group(14, "SyncGroup", range(4), groups.sync, bytes_max=4 << 20, waits=True),
        _groups(15, "DescribeGroups", range(5), groups.describe),
        _group(16, "ListGroups", range(5), groups.list_groups),
        _open(17, "SaslHandshake", range(2), login.handshake),
        _open(API_VERSIONS, "ApiVersions", range(5), api_versions),
        Api(19, "CreateTopics", range(2, 5), topics.create),
        Api(20, "DeleteTopics", range(1, 4), topics.delete),
        _partitions(21, "DeleteRecords", range(2), records.delete),
        _group(22, "InitProducerId", range(2), records.init_producer_id),
        Api(32, "DescribeConfigs", range(1, 3), configs.describe),
        Api(33, "AlterConfigs", range(2), configs.replace),
        _open(SASL_AUTHENTICATE, "SaslAuthenticate", range(2), login.authenticate),
        Api(37, "CreatePartitions", range(2), topics.create_partitions),
        _groups(42, "DeleteGroups", range(2), groups.delete),
        Api(44, "IncrementalAlterConfigs", range(1), configs.alter),
        _group(47, "OffsetDelete", range(1), offsets.delete),
        Api(60, "DescribeCluster", range(1), topics.describe_cluster),
    )
}
