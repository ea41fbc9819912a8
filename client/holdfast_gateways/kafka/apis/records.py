"""Writing, reading and deleting records. Batches pass through as the producer encoded them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

from kio.schema.errors import ErrorCode

from holdfast import Appended, Cluster, Fetched
from holdfast_gateways.kafka.codec import MalformedError, Request, Response
from holdfast_gateways.kafka.errors import NO_TRANSACTIONS, KafkaError
from holdfast_gateways.kafka.session import Call
from holdfast_kvstore.streams.limits import BATCH_BYTES_MAX

_LATEST, _EARLIEST = -1, -2
_WAIT_S_MAX = 2.0


async def produce(call: Call, request: Request) -> Response | None:
    """Responds when the batches are durable and have their offsets, whatever `acks` asks for."""
    items = [
        (topic.name, partition.index, partition.records or memoryview(b""))
        for topic in request.topic_data
        for partition in topic.partition_data
    ]
    outcomes: Sequence[Appended | Exception]
    if request.transactional_id is not None:
        outcomes = [KafkaError(ErrorCode.transactional_id_authorization_failed)] * len(items)
    elif request.acks not in (-1, 0, 1):
        outcomes = [KafkaError(ErrorCode.invalid_required_acks)] * len(items)
    else:
        refused = [_refusal(batch) for _, _, batch in items]
        accepted = [item for item, error in zip(items, refused, strict=True) if not error]
        appended = iter(await _finished(call.session.flusher.append(accepted)))
        outcomes = [error or next(appended) for error in refused]
    results = [
        {"base_offset": outcome.offset, "log_start_offset": outcome.start_offset}
        if isinstance(outcome, Appended)
        else {**call.failed(outcome), "base_offset": -1}
        for outcome in outcomes
    ]
    call.session.failed_batches.revise(items, results)
    if request.acks != 0:
        return {"responses": by_topic(items, results)}
    if call.code:  # It is the only way to tell the producer.
        raise MalformedError(f"a Produce request without acks failed with {call.code.name}")
    return None


def _refusal(batch: memoryview | int) -> KafkaError | None:
    """A number is the length of a batch that was not kept, because its request was too large."""
    if not isinstance(batch, int):
        return None
    if batch > BATCH_BYTES_MAX:
        message = f"a record batch has {batch} bytes, and no topic takes over {BATCH_BYTES_MAX}"
        return KafkaError(ErrorCode.message_too_large, message)
    return KafkaError(ErrorCode.request_timed_out, "the request is too large: send the batch again")


async def _finished(future: asyncio.Future[Any]) -> Any:
    """A flush cannot be cancelled, and the request's memory stays reserved until it ends."""
    try:
        return await asyncio.shield(future)
    except asyncio.CancelledError:
        await future
        raise


async def fetch(call: Call, request: Request) -> Response:
    """Responds as soon as there is any record. Fetch sessions are declined."""
    positions = {
        (topic.topic, it.partition): (it.fetch_offset, max(it.partition_max_bytes, 1))
        for topic in request.topics
        for it in topic.partitions
    }
    wanted = [(*place, *position) for place, position in positions.items()]
    wait_s = min(max(request.max_wait, 0) / 1000, _WAIT_S_MAX) if request.min_bytes > 0 else 0
    outcomes = await call.session.fetcher.fetch(wanted, request.max_bytes, wait_s, call.memory)
    results = [
        {
            "high_watermark": it.end_offset,
            "last_stable_offset": it.end_offset,
            "log_start_offset": it.start_offset,
            "records": [it.data] if it.data else None,
        }
        if isinstance(it, Fetched)
        else {**call.failed(it), "high_watermark": -1}
        for it in outcomes
    ]
    return {"responses": by_topic(wanted, results)}


async def list_offsets(call: Call, request: Request) -> Response:
    """Finds the first offset, the end, or the first offset at or after a time."""
    wanted = [
        (topic.name, it.partition_index, it.timestamp)
        for topic in request.topics
        for it in topic.partitions
    ]

    @cache
    def ranges_of(cluster: Cluster, topic: str) -> dict[int, Any]:
        return {it.partition: it for it in cluster.streams.describe(topic).ranges}

    def find(cluster: Cluster, topic: str, partition: int, timestamp: int) -> Response:
        if timestamp >= 0:
            found = cluster.streams.offset_for_time(topic, partition, timestamp)
            return {"offset": found[0], "timestamp": found[1]} if found else {}
        if timestamp not in (_LATEST, _EARLIEST):
            raise KafkaError(ErrorCode.unsupported_version)
        if (held := ranges_of(cluster, topic).get(partition)) is None:
            raise KafkaError(ErrorCode.unknown_topic_or_partition)
        return {"offset": held.end_offset if timestamp == _LATEST else held.start_offset}

    return {"topics": by_topic(wanted, await call.attempt_each(find, wanted))}


async def delete(call: Call, request: Request) -> Response:
    """Deletes the records before an offset."""
    wanted = [
        (topic.name, it.partition_index, it.offset)
        for topic in request.topics
        for it in topic.partitions
    ]

    def trim(cluster: Cluster, topic: str, partition: int, offset: int) -> Response:
        before = None if offset == _LATEST else offset
        return {"low_watermark": cluster.streams.delete_records(topic, partition, before)}

    results = [{"low_watermark": -1, **it} for it in await call.attempt_each(trim, wanted)]
    return {"topics": by_topic(wanted, results)}


async def init_producer_id(call: Call, request: Request) -> Response:
    """Gives an idempotent producer its id."""
    if request.transactional_id is not None:
        raise KafkaError(ErrorCode.transactional_id_authorization_failed, NO_TRANSACTIONS)
    return {"producer_id": await call.run(lambda cluster: cluster.streams.new_producer_id())}


def by_topic(items: Iterable[Sequence[Any]], results: Iterable[Response]) -> list[Response]:
    """Groups the results of (topic, partition, ...) items, under every API's field names."""
    topics: dict[str, list[Response]] = {}
    for (topic, partition, *_), result in zip(items, results, strict=True):
        entry = {"index": partition, "partition_index": partition, **result}
        topics.setdefault(topic, []).append(entry)
    return [
        {"name": name, "topic": name, "partitions": entries, "partition_responses": entries}
        for name, entries in topics.items()
    ]
