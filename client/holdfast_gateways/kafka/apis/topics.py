"""Describing the cluster, and creating, extending and deleting topics."""

from __future__ import annotations

import zlib
from typing import Any

from kio.schema.errors import ErrorCode

from holdfast import Cluster, TopicInfo
from holdfast_gateways.kafka.apis import configs
from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import KafkaError
from holdfast_gateways.kafka.peers import node_of
from holdfast_gateways.kafka.session import Call
from holdfast_kvstore.streams.limits import PARTITIONS_MAX

_CLUSTER_ID = "holdfast"
_LISTED_PARTITIONS_MAX = 65_536
"""In one response. Further topics are listed with an error."""


async def describe_cluster(call: Call, request: Request) -> dict[str, Any]:
    """Lists the gateways as brokers. Any of them can act as the controller."""
    brokers = [node_of(address) for address in call.broker.peers.addresses()]
    return {"brokers": brokers, "cluster_id": _CLUSTER_ID, "controller_id": brokers[0]["node_id"]}


async def metadata(call: Call, request: Request) -> Response:
    """Never creates a topic. Leaders only spread the load: any gateway serves any partition."""
    response = await describe_cluster(call, request)
    nodes = [broker["node_id"] for broker in response["brokers"]]
    listed = 0

    def describe(topic: TopicInfo) -> Response:
        nonlocal listed
        if (listed := listed + topic.partitions) > _LISTED_PARTITIONS_MAX:
            return {"name": topic.name, "error_code": ErrorCode.policy_violation}
        first = zlib.crc32(topic.name.encode())
        leaders = [[nodes[(first + index) % len(nodes)]] for index in range(topic.partitions)]
        partitions = [
            {"partition_index": index, "leader_id": ids[0], "replica_nodes": ids, "isr_nodes": ids}
            for index, ids in enumerate(leaders)
        ]
        return {"name": topic.name, "partitions": partitions}

    if request.topics is None or (call.version == 0 and not request.topics):
        topics = await call.run(lambda cluster: cluster.streams.describe_all())
        return response | {"topics": [describe(topic) for topic in topics]}
    names = list(dict.fromkeys((topic.name,) for topic in request.topics))
    found = await call.attempt_each(lambda it, name: describe(it.streams.describe(name)), names)
    return response | {"topics": named(names, found)}


async def create(call: Call, request: Request) -> Response:
    """Ignores the replication factor and assignments: the cluster chooses the redundancy."""

    def create_one(cluster: Cluster, name: str, topic: Request) -> None:
        partitions = len(topic.assignments) or topic.num_partitions
        partitions = 1 if partitions == -1 else partitions
        _check_partitions(partitions, 0)
        settings = configs.settings_of({it.name: it.value for it in topic.configs})
        if not request.validate_only:
            cluster.topic(name, create=True, exist_ok=False, partitions=partitions, **settings)
        elif name in cluster.topics():
            raise KafkaError(ErrorCode.topic_already_exists, f"topic {name!r} exists")

    wanted = [(topic.name, topic) for topic in request.topics]
    return {"topics": named(wanted, await call.attempt_each(create_one, wanted))}


async def create_partitions(call: Call, request: Request) -> Response:
    """Adds partitions."""

    def extend(cluster: Cluster, name: str, count: int) -> None:
        topic = cluster.topic(name)
        _check_partitions(count, topic.partitions)
        if not request.validate_only:
            topic.configure(partitions=count)

    wanted = [(topic.name, topic.count) for topic in request.topics]
    return {"results": named(wanted, await call.attempt_each(extend, wanted))}


async def delete(call: Call, request: Request) -> Response:
    """Deletes topics with their records and committed offsets."""
    names = [(name,) for name in request.topic_names]
    return {"responses": named(names, await call.attempt_each(Cluster.delete_topic, names))}


def named(items: list[Any], results: list[Response]) -> list[Response]:
    """Adds to each result the name with which its item starts."""
    return [{"name": item[0], **result} for item, result in zip(items, results, strict=True)]


def _check_partitions(count: int, present: int) -> None:
    if not present < count <= PARTITIONS_MAX:
        raise KafkaError(
            ErrorCode.invalid_partitions,
            f"the number of partitions is {count}, it must be {present + 1} to {PARTITIONS_MAX}",
        )
