"""The committed offsets of groups. The cluster stores them, so they outlive any gateway."""

from __future__ import annotations

from kio.schema.errors import ErrorCode

from holdfast import Cluster
from holdfast.errors import NotFound
from holdfast_gateways.kafka.apis.groups import open_groups
from holdfast_gateways.kafka.apis.records import by_topic
from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import FAILURES, KafkaError
from holdfast_gateways.kafka.session import Call
from holdfast_kvstore.reasons import Reason

_NONE = {"committed_offset": -1, "metadata": ""}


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
