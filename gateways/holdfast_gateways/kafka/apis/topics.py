"""Creating, extending and deleting topics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable
from contextlib import suppress
from typing import Any

from kio.schema.errors import ErrorCode

from holdfast import Cluster
from holdfast.errors import NotFound
from holdfast_gateways.kafka.apis import configs, topic_settings
from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import KafkaError
from holdfast_gateways.kafka.schemas import NO_UUID
from holdfast_gateways.kafka.session import Call
from holdfast_gateways.kafka.topic_ids import is_valid_name, uuid_of
from holdfast_kvstore.streams.limits import PARTITIONS_MAX


async def create(call: Call, request: Request) -> Response:
    """Creates topics. Replica counts and placements are ignored: the cluster decides those."""

    is_dry_run = getattr(request, "validate_only", False)

    def create_one(cluster: Cluster, topic: Request) -> Response:
        if is_dry_run:
            with suppress(NotFound):
                cluster.streams.describe(topic.name)
                raise KafkaError(ErrorCode.topic_already_exists, f"topic {topic.name!r} exists")
        given = {it.name: it.value for it in topic.configs}
        if None in given.values():
            raise KafkaError(ErrorCode.invalid_config, "a setting has no value")
        arguments, partitions = topic_settings.arguments_of(given), _partitions_of(topic)
        uuid = NO_UUID
        if not is_dry_run:
            created = cluster.streams.create(topic.name, partitions=partitions, **arguments)
            uuid = uuid_of(created.id)
        values = {name: str(topic_settings.parse(name, text)) for name, text in given.items()}
        return {
            "topic_id": uuid,
            "num_partitions": partitions,
            "replication_factor": 1,
            "configs": configs.entries_of(values),
        }

    results = await _for_each(call, create_one, request.topics, lambda it: it.name)
    return {"topics": [{"configs": (), **it} for it in results]}


def _partitions_of(topic: Request) -> int:
    if indexes := sorted(it.partition_index for it in topic.assignments):
        if (topic.num_partitions, topic.replication_factor) != (-1, -1):
            message = "with assignments, the numbers of partitions and replicas must be -1"
            raise KafkaError(ErrorCode.invalid_request, message)
        if indexes != list(range(len(indexes))):
            message = "the partitions must be numbered from 0"
            raise KafkaError(ErrorCode.invalid_replica_assignment, message)
    elif topic.replication_factor == 0 or topic.replication_factor < -1:
        message = "the replication factor must be positive, or -1"
        raise KafkaError(ErrorCode.invalid_replication_factor, message)
    count: int = len(indexes) or (1 if topic.num_partitions == -1 else topic.num_partitions)
    _check_partitions(count, 0)
    return count


async def create_partitions(call: Call, request: Request) -> Response:
    """Adds partitions to topics."""

    def extend(cluster: Cluster, wanted: Request) -> None:
        topic = cluster.topic(_existing(wanted.name))
        _check_partitions(wanted.count, topic.partitions)
        added = wanted.count - topic.partitions
        if wanted.assignments is not None and len(wanted.assignments) != added:
            message = f"{added} partitions are added, and each needs one assignment"
            raise KafkaError(ErrorCode.invalid_replica_assignment, message)
        if not request.validate_only:
            topic.configure(partitions=wanted.count)

    return {"results": await _for_each(call, extend, request.topics, lambda it: it.name)}


async def delete(call: Call, request: Request) -> Response:
    """Deletes topics with their records and committed offsets."""
    topics = getattr(request, "topics", None) or [
        Request(name=name, topic_id=NO_UUID) for name in getattr(request, "topic_names", ())
    ]
    ids = {it.topic_id for it in topics} - {NO_UUID}
    names = await call.session.topic_names.resolve(ids, call.run, is_fresh=True)

    def delete_one(cluster: Cluster, topic: Request) -> Response:
        if (topic.name is None) == (topic.topic_id == NO_UUID):
            raise KafkaError(ErrorCode.invalid_request, "give either a topic's name or its id")
        if (name := names.get(topic.topic_id, topic.name)) is None:
            raise KafkaError(ErrorCode.unknown_topic_id)
        cluster.delete_topic(_existing(name))
        return {"name": name}

    results = await _for_each(call, delete_one, topics, lambda it: (it.name, it.topic_id))
    return {"responses": results}


async def _for_each(
    call: Call,
    action: Callable[[Cluster, Request], Response | None],
    topics: Iterable[Request],
    key_of: Callable[[Request], Hashable],
) -> list[dict[str, Any]]:
    """Returns a result for each topic. As in Kafka, one that is named twice is refused."""
    counts = Counter(map(key_of, topics))
    unique = list({key_of(it): (it,) for it in topics}.values())

    def attempt(cluster: Cluster, topic: Request) -> Response | None:
        if counts[key_of(topic)] > 1:
            raise KafkaError(ErrorCode.invalid_request, "the request names the topic twice")
        return action(cluster, topic)

    return [
        {"name": it.name, "topic_id": getattr(it, "topic_id", NO_UUID), **result}
        for (it,), result in zip(unique, await call.attempt_each(attempt, unique), strict=True)
    ]


def _existing(name: str) -> str:
    """Returns `name` if it is valid. As in Kafka, an invalid one is reported as a missing topic."""
    if not is_valid_name(name):
        raise KafkaError(ErrorCode.unknown_topic_or_partition, "no topic can have this name")
    return name


def _check_partitions(count: int, present: int) -> None:
    if not present < count <= PARTITIONS_MAX:
        raise KafkaError(
            ErrorCode.invalid_partitions,
            f"the number of partitions is {count}, it must be {present + 1} to {PARTITIONS_MAX}",
        )
