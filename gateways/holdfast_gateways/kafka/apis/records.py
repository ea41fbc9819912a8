"""Writing, reading and deleting records. Batches pass through as the producer encoded them."""

from __future__ import annotations

import asyncio
import math
import struct
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

from kio.schema.errors import ErrorCode

from holdfast import Appended, Cluster, Fetched, PipelinedBatch, TopicInfo
from holdfast_gateways.kafka import message_sets
from holdfast_gateways.kafka.codec import MalformedError, Request, Response
from holdfast_gateways.kafka.errors import FAILURES, NO_TRANSACTIONS, KafkaError
from holdfast_gateways.kafka.session import Call
from holdfast_gateways.kafka.topic_ids import uuid_of
from holdfast_kvstore.runtime.waiting import off_loop
from holdfast_kvstore.streams.batches import CODEC_MASK, HEADER, LENGTH_END
from holdfast_kvstore.streams.limits import BATCH_BYTES_MAX
from holdfast_kvstore.streams.records import CODECS

_LATEST, _EARLIEST, _LARGEST_TIME, _EARLIEST_LOCAL = -1, -2, -3, -4
_FIRST_VERSIONS = {_LATEST: 0, _EARLIEST: 0, _LARGEST_TIME: 7, _EARLIEST_LOCAL: 8, -5: 9, -6: 11}
"""Maps each special timestamp to the first version of ListOffsets that allows it. The timestamps -5
and -6 query tiered storage."""
_CONVERTED_BYTES_MAX = 1 << 20
"""The most bytes of batches that are read for one response in the old format of message sets."""
_BATCH_HEAD = struct.Struct(">qi9xh")
_CONTROL, _ZSTD = 0x20, CODECS.index("zstd")


async def produce(call: Call, request: Request) -> Response | None:
    """Responds when the batches are durable and have their offsets, whatever `acks` asks for."""
    items: list[Any] = [
        (topic.name, partition.index, partition.records or memoryview(b""))
        for topic in request.topic_data
        for partition in topic.partition_data
    ]
    order = call.session.batch_order
    # Identify each topic by its id if it has one. Its name can vary between requests, because
    # `with_topic_ids` makes up a name whenever the lookup of the id fails.
    arrivals = [
        order.arrive(getattr(topic, "topic_id", None) or topic.name, it.index, it.records or 0)
        if call.version >= 3
        else None
        for topic in request.topic_data
        for it in topic.partition_data
    ]
    refused = [_refusal(call, request, batch) for _, _, batch in items]
    if call.version < 3:
        await _convert_sets(call, items, refused)
    accepted: list[Any] = [
        item if arrival is None or arrival.starts_over else PipelinedBatch(*item)
        for item, arrival, refusal in zip(items, arrivals, refused, strict=True)
        if not refusal
    ]
    outcomes = iter(await _finished(call.session.flusher.append(accepted)) if accepted else ())
    results = [{"base_offset": -1, **(it or _appended(call, next(outcomes)))} for it in refused]
    for arrival, result in zip(arrivals, results, strict=True):
        if arrival is not None:
            order.settle(arrival, result)
    if request.acks != 0:
        return {"responses": by_topic(items, results)}
    if call.code:  # Without a response, only a closed connection can report the error.
        raise MalformedError(f"a Produce request without acks failed with {call.code.name}")
    return None


def _refusal(call: Call, request: Request, batch: memoryview | int) -> Response | None:
    """Returns the error for a batch, if any. A batch that was dropped as too large is passed as an
    int, which is its size."""
    if getattr(request, "transactional_id", None) is not None:
        error = KafkaError(ErrorCode.transactional_id_authorization_failed, NO_TRANSACTIONS)
    elif request.acks not in (-1, 0, 1):
        error = KafkaError(ErrorCode.invalid_required_acks)
    elif isinstance(batch, int) and batch > BATCH_BYTES_MAX:
        message = f"a record batch has {batch} bytes, and no topic takes over {BATCH_BYTES_MAX}"
        error = KafkaError(ErrorCode.message_too_large, message)
    elif isinstance(batch, int):
        error = KafkaError(ErrorCode.request_timed_out, "the request is too large: send it again")
    elif call.version < 3:
        return None
    elif len(batch) < HEADER.size:
        error = KafkaError(ErrorCode.invalid_record, "there is no whole record batch")
    else:
        offset, length, attributes = _BATCH_HEAD.unpack_from(batch)
        if offset or attributes & _CONTROL or LENGTH_END + length > len(batch):
            message = "the record batch is cut short, has an offset, or is a control batch"
            error = KafkaError(ErrorCode.invalid_record, message)
        elif call.version < 7 and attributes & CODEC_MASK == _ZSTD:
            error = KafkaError(ErrorCode.unsupported_compression_type)
        else:
            return None
    return call.failed(error)


async def _convert_sets(call: Call, items: list[Any], refused: list[Response | None]) -> None:
    """Replaces each item's message set with a batch, or else refuses the item."""

    def convert(_: Cluster, index: int) -> None:
        topic, partition, data = items[index]
        items[index] = topic, partition, off_loop(lambda: message_sets.to_batch(data))

    indexes = [(index,) for index, refusal in enumerate(refused) if not refusal]
    async with call.session.converting:
        results = await call.attempt_each(convert, indexes)
        for (index,), result in zip(indexes, results, strict=True):
            refused[index] = result


def _appended(call: Call, outcome: Appended | Exception) -> Response:
    if not isinstance(outcome, Appended):
        return call.failed(outcome)
    return {
        "base_offset": outcome.offset,
        "log_start_offset": outcome.start_offset,
        "log_append_time": outcome.append_time_ms if outcome.is_log_append_time else -1,
    }


async def _finished(future: asyncio.Future[Any]) -> Any:
    """Awaits `future` even if the task is cancelled. The request's memory thus stays reserved until
    its batches have been written."""
    try:
        return await asyncio.shield(future)
    except asyncio.CancelledError:
        await future
        raise


async def fetch(call: Call, request: Request) -> Response:
    """Responds when there are `min_bytes` of records. Fetch sessions are declined."""
    if getattr(request, "session_epoch", 0) not in (-1, 0):
        return call.failed(KafkaError(ErrorCode.fetch_session_id_not_found))
    positions = {
        (topic.topic, it.partition): (it.fetch_offset, max(it.partition_max_bytes, 1))
        for topic in request.topics
        for it in topic.partitions
    }
    wanted = [(*place, *position) for place, position in positions.items()]
    wait_s = max(request.max_wait, 0) / 1000 if request.min_bytes > 0 else 0
    max_bytes = getattr(request, "max_bytes", message_sets.SET_BYTES_MAX)
    outcomes = await call.session.fetcher.fetch(
        wanted,
        min(max_bytes, _CONVERTED_BYTES_MAX) if call.version < 4 else max_bytes,
        wait_s,
        call.memory,
        min_bytes=request.min_bytes,
    )
    ids = {it.topic: it.topic_id for it in request.topics} if call.version >= 13 else {}
    results = [_fetched(call, it, ids.get(at[0])) for at, it in zip(wanted, outcomes, strict=True)]
    if call.version < 4:
        await _convert_batches(call, wanted, results, max_bytes)
    return {"responses": by_topic(wanted, results)}


def _fetched(call: Call, outcome: Fetched | Exception, uuid: bytes | None) -> dict[str, Any]:
    if isinstance(outcome, Fetched) and uuid not in (None, uuid_of(outcome.topic_id)):
        outcome = KafkaError(ErrorCode.unknown_topic_or_partition)
    if not isinstance(outcome, Fetched):
        return {**call.failed(outcome), "high_watermark": -1}
    return {
        "high_watermark": outcome.end_offset,
        "last_stable_offset": outcome.end_offset,
        "log_start_offset": outcome.start_offset,
        "records": [outcome.data] if outcome.data else None,
    }


async def _convert_batches(
    call: Call, wanted: list[tuple[str, int, int, int]], results: list[dict[str, Any]], room: int
) -> None:
    """Converts the results' batches to message sets. Only the first set may exceed `room` bytes."""
    room = whole = max(1, min(room, message_sets.SET_BYTES_MAX))

    def convert(_: Cluster, at: tuple[str, int, int, int], batches: memoryview) -> Response:
        nonlocal room
        arguments = batches, at[2], int(call.version >= 2), min(at[3], room)
        if room > 0:
            messages = off_loop(lambda: message_sets.from_batches(*arguments))
            if room == whole or len(messages) <= room:
                room -= len(messages)
                return {"records": [messages]}
        return {}

    found = [(at, it) for at, it in zip(wanted, results, strict=True) if it.get("records")]
    if items := [(at, it.pop("records")[0]) for at, it in found]:
        await call.memory.take(message_sets.SET_BYTES_MAX)
    for (_, result), converted in zip(found, await call.attempt_each(convert, items), strict=True):
        result.update(converted)


async def list_offsets(call: Call, request: Request) -> Response:
    """Serves ListOffsets. It finds a partition's first offset, its end, the record with the largest
    timestamp, or the first record at or after a given time."""
    asked = [(topic.name, it) for topic in request.topics for it in topic.partitions]
    wanted = [(name, it.partition_index, it) for name, it in asked]
    counts = Counter(item[:2] for item in wanted)

    info_of = cache(_describe)

    def locate(cluster: Cluster, topic: str, index: int, time_ms: int) -> tuple[int, int] | None:
        if time_ms >= 0:
            return cluster.streams.offset_for_time(topic, index, time_ms)
        if call.version < _FIRST_VERSIONS.get(time_ms, math.inf):
            raise KafkaError(ErrorCode.unsupported_version)
        if time_ms == _LARGEST_TIME:
            return cluster.streams.offset_of_max_timestamp(topic, index)
        if index not in range(len(ranges := info_of(cluster, topic).ranges)):
            raise KafkaError(ErrorCode.unknown_topic_or_partition)
        if time_ms in (_EARLIEST, _EARLIEST_LOCAL):
            return ranges[index].start_offset, -1
        return (ranges[index].end_offset, -1) if time_ms == _LATEST else None

    def find(cluster: Cluster, topic: str, index: int, item: Request) -> Response:
        if counts[topic, index] > 1:
            raise KafkaError(ErrorCode.invalid_request)
        found = locate(cluster, topic, index, item.timestamp)
        # Version 0 cannot report that no record was found, so return the partition's end.
        if call.version == 0:
            found = found or locate(cluster, topic, index, _LATEST)
            return {"old_style_offsets": [found[0]] if found and item.max_num_offsets > 0 else []}
        return {"offset": found[0], "timestamp": found[1]} if found else {}

    return {"topics": by_topic(wanted, await call.attempt_each(find, wanted))}


def _describe(cluster: Cluster, topic: str) -> TopicInfo:
    return cluster.streams.describe(topic)


async def delete(call: Call, request: Request) -> Response:
    """Deletes the records before an offset."""
    wanted = [
        (topic.name, it.partition_index, it.offset)
        for topic in request.topics
        for it in topic.partitions
    ]

    info_of = cache(_describe)

    def trim(cluster: Cluster, topic: str, partition: int, offset: int) -> Response:
        if info_of(cluster, topic).cleanup_policy == "compact":
            raise KafkaError(ErrorCode.policy_violation)
        if offset < _LATEST:
            raise KafkaError(ErrorCode.offset_out_of_range)
        before = None if offset == _LATEST else offset
        return {"low_watermark": cluster.streams.delete_records(topic, partition, before)}

    results = [{"low_watermark": -1, **it} for it in await call.attempt_each(trim, wanted)]
    return {"topics": by_topic(wanted, results)}


async def init_producer_id(call: Call, request: Request) -> Response:
    """Gives an idempotent producer a new id, even if it asks only for a new producer epoch."""
    try:
        if request.transactional_id:
            raise KafkaError(ErrorCode.transactional_id_authorization_failed)
        former = getattr(request, "producer_id", -1), getattr(request, "producer_epoch", -1)
        if request.transactional_id is not None or former.count(-1) == 1:
            raise KafkaError(ErrorCode.invalid_request)
        return {"producer_id": await call.run(lambda cluster: cluster.streams.new_producer_id())}
    except FAILURES as error:
        return {**call.failed(error), "producer_epoch": -1}


def by_topic(items: Iterable[Sequence[Any]], results: Iterable[Response]) -> list[Response]:
    """Groups by topic the results of items that start with a topic and a partition.

    Kafka's APIs name the same fields differently, so each value is stored under all of its names.
    """
    topics: dict[str, list[Response]] = {}
    for (topic, partition, *_), result in zip(items, results, strict=True):
        entry = {"index": partition, "partition_index": partition, **result}
        # Kafka reports an invalid topic name as an unknown topic.
        if result.get("error_code") == ErrorCode.invalid_topic_exception:
            entry["error_code"] = ErrorCode.unknown_topic_or_partition
        topics.setdefault(topic, []).append(entry)
    return [
        {"name": name, "topic": name, "partitions": entries, "partition_responses": entries}
        for name, entries in topics.items()
    ]
