"""The committed offsets of groups. The cluster stores them, so they outlive any gateway."""

from __future__ import annotations

from contextlib import suppress
from time import monotonic

from kio.schema.errors import ErrorCode

from holdfast import Cluster
from holdfast.errors import NotFound
from holdfast_gateways.kafka import membership
from holdfast_gateways.kafka.apis.groups import group_of, open_groups
from holdfast_gateways.kafka.apis.records import by_topic
from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import FAILURES, KafkaError
from holdfast_gateways.kafka.group import COMPLETING
from holdfast_gateways.kafka.session import Call
from holdfast_kvstore.reasons import Reason

_NONE = {"committed_offset": -1, "metadata": ""}


async def commit(call: Call, request: Request) -> Response:
    """Takes offsets from a member of the present generation, or from anyone if there is none."""
    offsets = {
        (topic.name, it.partition_index): (it.committed_offset, it.committed_metadata or "")
        for topic in request.topics
        for it in topic.partitions
    }
    name = request.group_id
    try:
        await _check_member(call, request)
        errors = await call.run(lambda cluster: cluster.streams.commit_offsets(name, offsets))
        results = [call.failed(errors[key]) if key in errors else {} for key in offsets]
    except FAILURES as error:
        results = [call.failed(error)] * len(offsets)
    return {"topics": by_topic(offsets, results)}


async def _check_member(call: Call, request: Request) -> None:
    """Any gateway accepts a member of the stored generation.

    librdkafka closes its connection when a commit is sent to the wrong coordinator, and can then
    reconnect in a loop. Members learn of a move from their heartbeats instead.
    """
    name, generation = request.group_id, request.generation_id_or_member_epoch
    coordinator = call.broker.coordinator
    if generation >= 0 and not coordinator.coordinates(call.tenant, name):
        stored = await membership.load(call, name)
        with suppress(KafkaError):
            stored.check(request, generation, monotonic(), refused_in=COMPLETING)
            return
    group = group_of(call, await open_groups(call, name), request)
    if group.members or generation >= 0:
        with coordinator.change(call.tenant, name, group):
            group.check(request, generation, monotonic(), refused_in=COMPLETING)


async def fetch(call: Call, request: Request) -> Response:
    """Returns the offsets of the partitions that are named, or all of the group's."""
    topics = request.topics
    wanted = dict.fromkeys(
        (it.name, index) for it in topics or () for index in it.partition_indexes
    )
    names = None if topics is None else {topic.name for topic in topics}
    try:
        committed = await call.run(lambda it: it.streams.committed(request.group_id, names))
    except FAILURES as error:
        failure = call.failed(error)
        return {**failure, "topics": by_topic(wanted, [_NONE | failure] * len(wanted))}
    found = {
        (it.topic, it.partition): {"committed_offset": it.offset, "metadata": it.metadata}
        for it in committed
    }
    keys = found if topics is None else wanted
    return {"topics": by_topic(keys, [found.get(key, _NONE) for key in keys])}


async def delete(call: Call, request: Request) -> Response:
    """Deletes offsets of topics to which no member subscribes."""
    subscribed = set().union(*(it.topics for it in await open_groups(call, request.group_id)))

    def delete_one(cluster: Cluster, topic: str, partition: int) -> None:
        if topic in subscribed:
            raise KafkaError(ErrorCode.group_subscribed_to_topic)
        try:
            cluster.streams.delete_group(request.group_id, topic, [partition])
        except NotFound as error:
            if error.reason is not Reason.NO_GROUP:
                raise

    wanted = [
        (topic.name, it.partition_index) for topic in request.topics for it in topic.partitions
    ]
    return {"topics": by_topic(wanted, await call.attempt_each(delete_one, wanted))}
