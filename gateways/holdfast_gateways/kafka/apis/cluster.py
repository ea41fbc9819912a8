"""Describing the cluster: its brokers, its topics, and their sizes."""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from typing import Any

from kio.schema.errors import ErrorCode

from holdfast import Cluster, TopicInfo
from holdfast.errors import NotFound
from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import FAILURES, KafkaError
from holdfast_gateways.kafka.peers import CLUSTER_ID, node_of
from holdfast_gateways.kafka.schemas import NO_UUID
from holdfast_gateways.kafka.session import Call
from holdfast_gateways.kafka.topic_ids import uuid_of
from holdfast_kvstore.objects.access import Action, matches, split_token

_LISTED_PARTITIONS_MAX = 65_536
"""The most partitions that one response lists. Further topics are listed with an error."""
_BROKERS, _CONTROLLERS = 1, 2


async def describe(call: Call, request: Request) -> dict[str, Any]:
    """Lists the gateways as brokers. Any of them can act as the controller."""
    if (kind := getattr(request, "endpoint_type", _BROKERS)) == _CONTROLLERS:
        raise KafkaError(ErrorCode.mismatched_endpoint_type, "a gateway is a broker")
    if kind != _BROKERS:
        raise KafkaError(ErrorCode.unsupported_endpoint_type)
    brokers = [node_of(address) for address in call.broker.peers.addresses()]
    return {"brokers": brokers, "cluster_id": CLUSTER_ID, "controller_id": brokers[0]["node_id"]}


async def metadata(call: Call, request: Request) -> Response:
    """Serves Metadata. Any gateway serves any partition, so leaders only spread the load."""
    response = await describe(call, request)
    nodes = [broker["node_id"] for broker in response["brokers"]]
    listed = 0

    def entry_of(topic: TopicInfo) -> Response:
        nonlocal listed
        if (listed := listed + topic.partitions) > _LISTED_PARTITIONS_MAX:
            return {"name": topic.name, "error_code": ErrorCode.policy_violation}
        partitions = [
            {"partition_index": index, "leader_id": it, "replica_nodes": [it], "isr_nodes": [it]}
            for index, it in enumerate(_leaders(topic, nodes))
        ]
        return {"name": topic.name, "topic_id": uuid_of(topic.id), "partitions": partitions}

    if request.topics is None or (call.version == 0 and not request.topics):
        topics = await call.run(lambda cluster: cluster.streams.describe_all())
        return response | {"topics": [entry_of(topic) for topic in topics]}
    ids = [it.topic_id for it in request.topics if getattr(it, "topic_id", NO_UUID) != NO_UUID]
    if ids and call.version >= 12:  # As in Kafka, the names are then ignored.
        names = await call.session.topic_names.resolve(set(ids), call.run, is_fresh=True)
        wanted = [(names.get(it), it) for it in dict.fromkeys(ids)]
    else:
        wanted = [(name, NO_UUID) for name in dict.fromkeys(it.name or "" for it in request.topics)]
    creates = getattr(request, "allow_auto_topic_creation", True)
    creatable = cache(_creatable)

    def find(cluster: Cluster, name: str | None, uuid: bytes) -> Response:
        if name is None:
            raise KafkaError(ErrorCode.unknown_topic_id)
        try:
            return entry_of(cluster.streams.describe(name))
        except NotFound:
            if creates and uuid == NO_UUID and matches(name, creatable(cluster, call)):
                return entry_of(cluster.streams.create(name, exist_ok=True))
            raise

    found = zip(wanted, await call.attempt_each(find, wanted), strict=True)
    return response | {"topics": [{"name": at[0], "topic_id": at[1], **it} for at, it in found]}


def _creatable(cluster: Cluster, call: Call) -> tuple[str, ...]:
    """Returns the patterns of topics that the key may create. The gateway does not try to create
    other topics, because the cluster would audit each denial."""
    if split_token(call.session.caller.login[1]) is None:  # The key is the tenant's own API key.
        return ("*",)
    return tuple(
        name
        for key in cluster.keys.list()
        for rule in key.rules
        if Action.MANAGE in rule.actions
        for name in rule.topics or (() if rule.volumes or rule.prefixes or rule.spaces else ("*",))
    )


def _leaders(topic: TopicInfo, nodes: Sequence[Any]) -> list[Any]:
    first = zlib.crc32(topic.name.encode())
    return [nodes[(first + index) % len(nodes)] for index in range(topic.partitions)]


async def describe_log_dirs(call: Call, request: Request) -> Response:
    """Returns the sizes of the partitions that this gateway leads, so that each is counted once."""
    peers = call.broker.peers
    addresses = peers.addresses()

    def sizes(cluster: Cluster) -> list[Response]:
        wanted = {it.topic: set(it.partitions) for it in request.topics or ()}
        topics: list[Response] = []
        listed = 0
        for topic in cluster.streams.describe_all():
            if request.topics is not None and topic.name not in wanted:
                continue
            if (listed := listed + topic.partitions) > _LISTED_PARTITIONS_MAX:
                raise KafkaError(ErrorCode.policy_violation)
            ranges = topic.ranges
            with suppress(NotFound):
                ranges = cluster.streams.describe(topic.name).ranges
            partitions = [
                {"partition_index": it.partition, "partition_size": it.nbytes}
                for it, leader in zip(ranges, _leaders(topic, addresses), strict=False)
                if leader == peers.address
                if request.topics is None or it.partition in wanted[topic.name]
            ]
            topics += [{"name": topic.name, "partitions": partitions}] if partitions else []
        return topics

    try:
        return {"results": [{"log_dir": "/holdfast", "topics": await call.run(sizes)}]}
    except FAILURES as error:
        return {"results": [{"log_dir": "/holdfast", **call.failed(error)}]}
