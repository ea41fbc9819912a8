"""The supported APIs, each with its versions, limits and handler."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from kio.schema.errors import ErrorCode

from holdfast_gateways.kafka.apis import (
    cluster,
    commits,
    configs,
    groups,
    login,
    offsets,
    records,
    topics,
)
from holdfast_gateways.kafka.apis.by_id import with_topic_ids
from holdfast_gateways.kafka.codec import API_VERSIONS, Request, Response
from holdfast_gateways.kafka.errors import KafkaError
from holdfast_gateways.kafka.peers import CLUSTER_ID, node_of
from holdfast_gateways.kafka.session import Call

PRODUCE, SASL_AUTHENTICATE = 0, 36
_SOFTWARE = re.compile(r"[a-zA-Z0-9]([a-zA-Z0-9.-]*[a-zA-Z0-9])?")


@dataclass(frozen=True, slots=True)
class Api:
    """One Kafka API. Its handler returns None if the client expects no response."""

    key: int
    name: str
    versions: range
    handler: Callable[[Call, Request], Awaitable[Response | None]]
    retriable: ErrorCode = ErrorCode.request_timed_out
    """The error code for a transient failure, which makes clients retry the request."""
    bytes_max: int = 1 << 20
    has_error_code: bool = False
    """Whether the response can report an error that the handler raises."""
    is_open: bool = False
    """Whether the API is served before authentication."""
    waits: bool = False
    """Whether a request may wait for as long as the client asks."""


async def api_versions(call: Call, request: Request) -> Response:
    """Lists the APIs. Raises KafkaError if the client expects another broker at this address."""
    software = getattr(request, "client_software_name", None)
    if software is not None:
        if not all(map(_SOFTWARE.fullmatch, (software, request.client_software_version))):
            raise KafkaError(ErrorCode.invalid_request)
        call.session.client_software = software
    expected = getattr(request, "cluster_id", None), getattr(request, "node_id", -1)
    if (expected[0] is None) != (expected[1] == -1):
        raise KafkaError(ErrorCode.invalid_request)
    if expected not in ((None, -1), (CLUSTER_ID, node_of(call.broker.peers.address)["node_id"])):
        raise KafkaError(ErrorCode.rebootstrap_required)
    listed = [
        {"api_key": api.key, "min_version": api.versions[0], "max_version": api.versions[-1]}
        for api in APIS.values()
    ]
    return {"api_keys": listed}


_open = partial(Api, bytes_max=4096, has_error_code=True, is_open=True)
_partitions = partial(Api, retriable=ErrorCode.not_leader_or_follower)
_groups = partial(Api, retriable=ErrorCode.coordinator_not_available)
_group = partial(_groups, has_error_code=True)
_commits = partial(Api, retriable=ErrorCode.coordinator_load_in_progress)
APIS = {
    api.key: api
    for api in (
        Api(PRODUCE, "Produce", range(14), with_topic_ids(records.produce), bytes_max=16 << 20),
        _partitions(1, "Fetch", range(19), with_topic_ids(records.fetch), waits=True),
        _partitions(2, "ListOffsets", range(12), records.list_offsets),
        Api(3, "Metadata", range(14), cluster.metadata, ErrorCode.leader_not_available),
        _commits(8, "OffsetCommit", range(11), with_topic_ids(commits.commit)),
        _groups(9, "OffsetFetch", range(11), offsets.fetch),
        _group(10, "FindCoordinator", range(7), groups.find_coordinator),
        _group(11, "JoinGroup", range(10), groups.join, waits=True),
        _group(12, "Heartbeat", range(5), groups.heartbeat),
        _group(13, "LeaveGroup", range(6), groups.leave),
        _group(14, "SyncGroup", range(6), groups.sync, bytes_max=4 << 20, waits=True),
        _groups(15, "DescribeGroups", range(7), groups.describe),
        _group(16, "ListGroups", range(6), groups.list_groups),
        _open(17, "SaslHandshake", range(2), login.handshake),
        _open(API_VERSIONS, "ApiVersions", range(6), api_versions),
        Api(19, "CreateTopics", range(8), topics.create),
        Api(20, "DeleteTopics", range(7), topics.delete),
        _partitions(21, "DeleteRecords", range(3), records.delete),
        _group(22, "InitProducerId", range(6), records.init_producer_id),
        Api(32, "DescribeConfigs", range(5), configs.describe),
        Api(33, "AlterConfigs", range(3), partial(configs.alter, resets=True)),
        Api(35, "DescribeLogDirs", range(6), cluster.describe_log_dirs),
        _open(SASL_AUTHENTICATE, "SaslAuthenticate", range(3), login.authenticate),
        Api(37, "CreatePartitions", range(4), topics.create_partitions),
        _groups(42, "DeleteGroups", range(4), groups.delete),
        Api(44, "IncrementalAlterConfigs", range(2), configs.alter),
        _group(47, "OffsetDelete", range(1), offsets.delete),
        Api(60, "DescribeCluster", range(3), cluster.describe, has_error_code=True),
    )
}
