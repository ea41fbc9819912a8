"""OffsetCommit. Its topics have names here, also in the versions that send their ids."""

from __future__ import annotations

from contextlib import suppress
from time import monotonic

from holdfast_gateways.kafka import membership
from holdfast_gateways.kafka.apis.groups import group_of, open_groups
from holdfast_gateways.kafka.apis.records import by_topic
from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import FAILURES, KafkaError
from holdfast_gateways.kafka.group import COMPLETING
from holdfast_gateways.kafka.session import Call


async def commit(call: Call, request: Request) -> Response:
    """Takes offsets from a member of the present generation, or from anyone if there is none."""
    offsets = {
        (topic.name, it.partition_index): (it.committed_offset, it.committed_metadata or "")
        for topic in request.topics
        for it in topic.partitions
    }
    name = request.group_id
    if call.version == 0:  # It names no member.
        request.generation_id_or_member_epoch, request.member_id = -1, ""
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
