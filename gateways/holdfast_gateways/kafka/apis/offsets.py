"""The committed offsets of groups. The cluster stores them, so they outlive any gateway."""

from __future__ import annotations

from functools import cache

from kio.schema.errors import ErrorCode

from holdfast import Cluster
from holdfast.errors import NotFound
from holdfast_gateways.kafka.apis.by_id import with_topic_ids
from holdfast_gateways.kafka.apis.groups import open_groups
from holdfast_gateways.kafka.apis.records import by_topic
from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import FAILURES, KafkaError
from holdfast_gateways.kafka.schemas import NO_UUID
from holdfast_gateways.kafka.session import Call
from holdfast_gateways.kafka.topic_ids import is_valid_name, uuid_of
from holdfast_kvstore.reasons import Reason

_LISTED_MAX = 65_536
"""The limit on offsets in one response. Once it is reached, the remaining groups get a retriable
error."""
_NONE = {"committed_offset": -1, "metadata": ""}
_DENIED = ErrorCode.topic_authorization_failed
_UNKNOWN = _NONE | {"error_code": ErrorCode.unknown_topic_or_partition}


async def fetch(call: Call, request: Request) -> Response:
    """Returns the offsets of one group, or from version 8 on of several."""
    if call.version < 8:
        return await _fetch_group(call, request)
    results, listed = [], 0
    for name, group in {it.group_id: it for it in request.groups}.items():
        if listed < _LISTED_MAX:
            result = await _fetch_group(call, group)
        else:
            result = call.failed(KafkaError(ErrorCode.coordinator_load_in_progress))
        listed += sum(len(it["partitions"]) for it in result.get("topics", ()))
        results.append({"group_id": name, **result})
    return {"groups": results}


@with_topic_ids
async def _fetch_group(call: Call, request: Request) -> Response:
    """Returns the offsets of the partitions that are named, or all of the group's."""
    topics = request.topics
    wanted = dict.fromkeys(
        (it.name, index) for it in topics or () for index in it.partition_indexes
    )
    names = None if topics is None else {it.name for it in topics if is_valid_name(it.name)}
    try:
        committed = []
        if request.group_id:  # Clients before Kafka 2.2 send an empty name if they have no group.
            committed = await call.run(
                lambda it: it.streams.committed(request.group_id, names, with_negative=True)
            )
        needs_ids = call.version >= 10 and topics is None
        listed = await call.run(lambda it: it.streams.describe_all()) if needs_ids else []
    except FAILURES as error:
        failure = call.failed(error)
        return {**failure, "topics": by_topic(wanted, [_NONE | failure] * len(wanted))}
    found: dict[tuple[str, int], Response] = {
        (it.topic, it.partition): {"committed_offset": it.offset, "metadata": it.metadata}
        for it in committed
    }
    if topics is None:
        ids = {it.name: uuid_of(it.id) for it in listed}
        entries = by_topic(found, found.values())
        return {"topics": [{**it, "topic_id": ids.get(it["name"], NO_UUID)} for it in entries]}
    unknown = _UNKNOWN if call.version >= 10 else _NONE
    results = [found.get(key, _NONE if key[0] in (names or ()) else unknown) for key in wanted]
    return {"topics": by_topic(wanted, results)}


async def delete(call: Call, request: Request) -> Response:
    """Deletes offsets of topics to which no member subscribes."""
    name = request.group_id
    groups = await open_groups(call, name)
    subscribed = set().union(*(it.topics for it in groups))
    has_members = any(it.members for it in groups)
    exists = has_members or await call.run(
        lambda it: bool(it.streams.committed(name, with_negative=True))
    )
    describe = cache(Cluster.topic)

    def delete_one(cluster: Cluster, topic: str, partition: int) -> None:
        if partition >= describe(cluster, topic).partitions:
            raise KafkaError(ErrorCode.unknown_topic_or_partition)
        if topic in subscribed:
            raise KafkaError(ErrorCode.group_subscribed_to_topic)
        try:
            cluster.streams.delete_group(name, topic, [partition])
        except NotFound as error:
            if error.reason is not Reason.NO_GROUP:
                raise

    wanted = [
        (topic.name, it.partition_index) for topic in request.topics for it in topic.partitions
    ]
    results = await call.attempt_each(delete_one, wanted)
    if not exists and all(it.get("error_code") != _DENIED for it in results):
        raise KafkaError(ErrorCode.group_id_not_found)
    return {"topics": by_topic(wanted, results)}
