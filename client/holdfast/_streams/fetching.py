"""Fetches record batches: asks for their segments, reads them, and sets their offsets."""

from __future__ import annotations

import struct
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from time import monotonic

from holdfast._meta import metadata_methods as methods
from holdfast._streams.appending import check_partition
from holdfast._streams.values import Fetched, error_of
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.reading import Layout, Range, Reader
from holdfast._volumes.leases import Lease, now_s
from holdfast._volumes.namespace import Namespace
from holdfast.errors import Corrupt, HoldfastError
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.objects import extents
from holdfast_kvstore.runtime.waiting import off_loop
from holdfast_kvstore.streams import limits
from holdfast_kvstore.streams.batches import frames
from holdfast_kvstore.streams.records import first_since
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb

Wanted = tuple[str, int, int, int]
_BYTES_MAX = 256 << 20
_EARLY_S = 0.01
"""A wait that ends this much before its time is not continued."""
_OFFSET = struct.Struct(">q")
_NO_FILE = ns.NamedInode()


def fetch(
    namespace: Namespace, wanted: Sequence[Wanted], max_bytes: int, wait_s: float
) -> list[Fetched | HoldfastError]:
    """See `Streams.fetch`."""
    results: dict[int, Fetched | HoldfastError] = {}
    items: dict[int, pb.FetchRequest.Item] = {}
    for index, (name, partition, offset, nbytes) in enumerate(wanted):
        try:
            check_partition(name, partition)
            check_integer("offset", offset, -(2**63), 2**63 - 1)
            items[index] = pb.FetchRequest.Item(
                topic=name, partition=partition, offset=offset, max_bytes=_bounded(nbytes)
            )
        except HoldfastError as error:
            results[index] = error
    indices, left = list(items), _bounded(max_bytes)
    for first in range(0, len(indices), limits.FETCH_ITEMS_MAX):
        part = indices[first : first + limits.FETCH_ITEMS_MAX]
        has_data = left < _bounded(max_bytes)
        request = pb.FetchRequest(items=[items[index] for index in part], max_bytes=max(0, left))
        # With more partitions than one call takes, only the last call waits.
        is_waiting = part[-1] == indices[-1] and not has_data and len(results) == first
        reply, lease = _ask(namespace, request, wait_s * len(part) / len(indices) * is_waiting)
        found = _read(namespace, reply.items, lease)
        for index, item, data in zip(part, reply.items, found, strict=True):
            limit = min(left, items[index].max_bytes)
            result = results[index] = _cut(items[index], item, data, limit, has_data)
            if isinstance(result, Fetched) and result.data:
                left, has_data = left - len(result.data), True
    return [results[index] for index in range(len(wanted))]


def offset_for_time(
    namespace: Namespace, name: str, partition: int, timestamp_ms: int
) -> tuple[int, int] | None:
    """See `Topic.offset_for_time`."""
    check_partition(name, partition)
    check_integer("timestamp_ms", timestamp_ms, 0, 2**63 - 1)
    asked = pb.FetchRequest.Item(topic=name, partition=partition, timestamp=timestamp_ms)
    while True:
        reply, lease = _ask(namespace, pb.FetchRequest(items=[asked]), 0)
        (item,), (data,) = reply.items, _read(namespace, reply.items, lease)
        asked.offset = max(asked.offset, item.start_offset)
        fetched = _cut(asked, item, data, _BYTES_MAX, has_data=False)
        if isinstance(fetched, HoldfastError):
            raise fetched
        search = partial(first_since, fetched.data, asked.offset, timestamp_ms)
        if found := off_loop(search):  # It decompresses.
            return found
        if item.searched_offset >= item.end_offset:
            return None
        asked.offset = item.searched_offset


def _bounded(nbytes: int) -> int:
    return min(max(1, nbytes), _BYTES_MAX)


def _ask(
    namespace: Namespace, request: pb.FetchRequest, wait_s: float
) -> tuple[pb.FetchReply, Lease]:
    """Returns the first reply with a segment or an error, or the last one."""
    end_s = monotonic() + wait_s
    while True:
        began_s, left_s = now_s(), max(0.0, end_s - monotonic())
        request.wait_ms = min(round(1000 * left_s), limits.FETCH_WAIT_MS_MAX)
        reply = namespace.call(methods.FETCH, request)
        # A member of an earlier release waits for a second at most.
        is_over = monotonic() > end_s - _EARLY_S
        if is_over or any(it.segments or it.HasField("error") for it in reply.items):
            namespace.leases.grace_s = reply.grace_ms / 1000
            # Segments that are dropped or merged meanwhile stay readable for the grace period.
            return reply, Lease(namespace.leases, (), began_s)


def _read(
    namespace: Namespace,
    items: Sequence[pb.FetchReply.Item],
    lease: Lease,
    *,
    is_retry: bool = False,
) -> list[memoryview | HoldfastError]:
    """Returns the segments of each item, end to end. Items share the gets of their chunks.

    An item is cut short before a lost segment, so that the records in front of it can be read.
    """
    view = memoryview(bytearray(sum(each.bytes for item in items for each in item.segments)))
    ranges: dict[tuple[int, ...], list[Range]] = defaultdict(list)
    found: list[memoryview | HoldfastError] = []
    at = 0
    for item in items:
        start = at
        for segment in item.segments:
            if segment.extent:
                stored = Layout(_NO_FILE, extents.unpack(segment.extent), lease)
                ranges[tuple(item.spaces)].append(Range(stored, 0, segment.bytes, at))
            else:
                view[at : at + segment.bytes] = segment.inline
            at += segment.bytes
        found.append(error_of(item.error) if item.HasField("error") else view[start:at])
    try:
        for spaces, each in ranges.items():
            with Memory(view) as memory:
                Reader(namespace, ns.VolumeRecord(spaces=spaces)).read(
                    each, memory, is_retry=is_retry
                )
    except HoldfastError as error:
        if len(items) > 1 and isinstance(error, Corrupt):  # finds the damaged ones
            return [_read(namespace, [item], lease, is_retry=True)[0] for item in items]
        if len(segments := items[0].segments) > 1 and isinstance(error, Corrupt):
            del segments[len(segments) // 2 :]
            items[0].searched_offset = min(items[0].searched_offset, segments[-1].end_offset)
            return _read(namespace, items, lease, is_retry=True)
        return [error if item.segments else it for item, it in zip(items, found, strict=True)]
    return found


def _cut(
    asked: pb.FetchRequest.Item,
    item: pb.FetchReply.Item,
    data: memoryview | HoldfastError,
    limit: int,
    has_data: bool,
) -> Fetched | HoldfastError:
    """Sets the offsets of the batches, and returns those from the offset on that fit the limit."""
    if isinstance(data, HoldfastError):
        return data
    first = last = at = 0
    next_offset = wanted = asked.offset
    partition = item.start_offset, item.end_offset, item.topic_id
    for segment in item.segments:
        offset, nbytes = segment.start_offset, segment.bytes
        try:
            batches = list(frames(data[at : at + nbytes]))
        except Corrupt:
            batches = []
        if offset + sum(records for _, _, records in batches) != segment.end_offset:
            if last > first:
                break
            return Corrupt(
                f"offsets {offset} to {segment.end_offset - 1} in partition {asked.partition} of "
                f"topic {asked.topic!r} were not written as record batches: continue behind them"
            )
        for start, end, records in batches:
            if offset + records <= wanted:
                first = at + end
            elif at + end - first > limit and (has_data or last > first):
                return Fetched(data[first:last], next_offset, *partition)
            else:
                _OFFSET.pack_into(data, at + start, offset)
                last, next_offset = at + end, offset + records
            offset += records
        at += nbytes
    return Fetched(data[first:last], next_offset, *partition)
