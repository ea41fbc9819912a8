"""Serves OffsetCommit. `with_topic_ids` has already resolved any topic ids to names."""

from __future__ import annotations

from contextlib import suppress
from time import monotonic
from typing import Any

from kio.schema.errors import ErrorCode

from holdfast import Cluster
from holdfast.errors import HoldfastError, InvalidArgument, NotFound, QuotaExceeded
from holdfast_gateways.kafka import membership
from holdfast_gateways.kafka.apis.groups import group_of, open_groups
from holdfast_gateways.kafka.apis.records import by_topic
from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import FAILURES, KafkaError
from holdfast_gateways.kafka.group import COMPLETING
from holdfast_gateways.kafka.session import Call

OFFSET_COMMIT = 8
_Places = tuple[tuple[object, tuple[int, ...]], ...]
"""The topics of a request, by name or id, each with its partitions."""


async def commit(call: Call, request: Request) -> Response:
    """Stores a group's offsets. The sender must be a member of the group's current generation,
    unless the group is empty."""
    offsets = {
        (topic.name, it.partition_index): (it.committed_offset, it.committed_metadata or "")
        for topic in request.topics
        for it in topic.partitions
    }
    name = request.group_id
    if call.version == 0:  # A request of version 0 names no member.
        request.generation_id_or_member_epoch, request.member_id = -1, ""
    try:
        if call.refusal is not None:
            raise KafkaError(ErrorCode.invalid_commit_offset_size)
        await _check_member(call, request)
        errors = await call.run(lambda cluster: _store(cluster, name, offsets))
        if request.member_id and any(isinstance(it, QuotaExceeded) for it in errors.values()):
            # The limit was reached after the members joined. They learn of it when they join again.
            with suppress(KafkaError):
                group_of(call, await open_groups(call, name), request).close(monotonic())
        results = [call.failed(errors[key]) if key in errors else {} for key in offsets]
    except FAILURES as error:
        results = [call.failed(error)] * len(offsets)
    return {"topics": by_topic(offsets, results)}


def _store(
    cluster: Cluster, group: str, offsets: dict[tuple[str, int], tuple[int, str]]
) -> dict[tuple[str, int], HoldfastError]:
    failed = cluster.streams.commit_offsets(group, offsets, with_negative=True)
    for (topic, partition), error in list(failed.items()):
        is_refused = isinstance(error, InvalidArgument) and error.reason is None
        if is_refused and offsets[topic, partition][0] < 0:
            # Below feature level 10 a negative offset cannot be stored, so delete the offset.
            with suppress(NotFound):
                cluster.streams.delete_group(group, topic, [partition])
            del failed[topic, partition]
    return failed


async def _check_member(call: Call, request: Request) -> None:
    """Raises KafkaError unless the sender may commit offsets.

    Any gateway accepts a commit from a member that is in the group's stored membership. A redirect
    to the coordinator would make librdkafka close its connection, and possibly reconnect in a loop.
    Members learn from heartbeat responses that the coordinator has moved.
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


class MergedCommits:
    """Merges consecutive commits of one connection. The last offset of each partition wins.

    Commits are merged only if that cannot change the outcome of any of them.
    """

    def __init__(self, first: Request) -> None:
        self._head = _head_of(first)
        self._topics: dict[object, tuple[Request, dict[int, Request]]] = {}
        self._places: list[_Places] = []
        self.is_open = self.add(first)

    def add(self, request: Request) -> bool:
        """Adds a commit. Returns False, and changes nothing, if it has to be handled on its own."""
        if _head_of(request) != self._head:
            return False
        for topic in request.topics:
            _, known = self._topics.get(_key_of(topic), (None, {}))
            for it in topic.partitions:
                metadata = known.get(it.partition_index, it).committed_metadata
                if it.committed_metadata != metadata:
                    return False
        places = []
        for topic in request.topics:
            partitions = {it.partition_index: it for it in topic.partitions}
            self._topics.setdefault(key := _key_of(topic), (topic, {}))[1].update(partitions)
            places.append((key, tuple(partitions)))
        self._places.append(tuple(places))
        return True

    def request(self) -> Request:
        topics = [
            Request(**vars(topic) | {"partitions": list(partitions.values())})
            for topic, partitions in self._topics.values()
        ]
        return Request(**self._head, topics=topics)

    def responses(self, merged: Response) -> list[Response]:
        """Splits the merged response into one for each commit. Equal ones are the same object."""
        topics = {it.get("topic_id") or it["name"]: it for it in merged["topics"]}
        results = {
            (key, it["partition_index"]): it
            for key, topic in topics.items()
            for it in topic["partitions"]
        }
        parts = {
            places: {
                "topics": [
                    {**topics[key], "partitions": [results[key, it] for it in partitions]}
                    for key, partitions in places
                    # If two ids resolve to one name, the response lists only one of them.
                    if partitions and key in topics
                ]
            }
            for places in set(self._places)
        }
        return [parts[places] for places in self._places]


def _head_of(request: Request) -> dict[str, Any]:
    return {name: value for name, value in vars(request).items() if name != "topics"}


def _key_of(topic: Request) -> object:
    return getattr(topic, "topic_id", None) or topic.name
