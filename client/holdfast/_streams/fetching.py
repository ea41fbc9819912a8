"""Fetches record batches: looks up their topic segments, reads them, and sets their offsets."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from operator import itemgetter
from time import monotonic
from typing import NamedTuple

from holdfast._meta import metadata_methods as methods
from holdfast._streams.appending import check_partition
from holdfast._streams.values import Fetched, error_of
from holdfast._volumes.batcher import checked
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.reading import Layout, Range, Reader
from holdfast._volumes.data.transfer import Transfer
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.slice_leases import SliceLease, now_s
from holdfast.errors import Corrupt, HoldfastError
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.objects import extents
from holdfast_kvstore.objects.extents import FileExtent
from holdfast_kvstore.objects.slices import CHUNK_BYTES
from holdfast_kvstore.runtime.buffers import uncleared
from holdfast_kvstore.runtime.waiting import interruptible, off_loop
from holdfast_kvstore.streams import limits
from holdfast_kvstore.streams.batches import HEADER, LOG_APPEND_TIME, Header, frames, place
from holdfast_kvstore.streams.records import first_since
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb

_BYTES_MAX = 256 << 20
_LARGE_BYTES = 512 << 10
_EARLY_S = 0.01
"""A long poll is not repeated if less than this time is left."""
_NO_FILE = ns.NamedInode()
_SEARCHES_MAX = 64
"""The most timestamp searches per call. It is low because all searches of a call share one limit on
the number of topic segments that are scanned."""


class FetchByTime(NamedTuple):
    """An item for `Streams.fetch` that skips batches without a record in a range of time.

    The batches that it returns can also have other records. It may return none and only advance
    `Fetched.next_offset`.
    """

    topic: str
    partition: int
    offset: int
    max_bytes: int
    since_ms: int
    until_ms: int = 2**63 - 1
    """The inclusive end of the range. Later batches are skipped only if they have LogAppendTime."""

    def _may_match(self, timestamp_max: int, is_append_time: bool) -> bool:
        """Returns whether a batch may have records in the time range. Batches of an earlier release
        have a negative `timestamp_max`, which means unknown, and always match."""
        is_late = is_append_time and timestamp_max > self.until_ms
        return not (is_late or 0 <= timestamp_max < self.since_ms)


Wanted = tuple[str, int, int, int] | FetchByTime


def fetch(
    namespace: Namespace, wanted: Sequence[Wanted], max_bytes: int, wait_s: float
) -> list[Fetched | HoldfastError]:
    """See `Streams.fetch`."""
    results: dict[int, Fetched | HoldfastError] = {}
    items: dict[int, pb.FetchRequest.Item] = {}
    timed: dict[int, FetchByTime] = {}
    for index, each in enumerate(wanted):
        name, partition, offset, nbytes = each[:4] if isinstance(each, FetchByTime) else each
        try:
            check_partition(name, partition)
            check_integer("offset", offset, -(2**63), 2**63 - 1)
            if isinstance(each, FetchByTime):
                check_integer("since_ms", each.since_ms, -(2**63), 2**63 - 1)
                check_integer("until_ms", each.until_ms, -(2**63), 2**63 - 1)
                timed[index] = each
            items[index] = pb.FetchRequest.Item(
                topic=name, partition=partition, offset=offset, max_bytes=_bounded(nbytes)
            )
        except HoldfastError as error:
            results[index] = error
    searches = [(items[index], it.since_ms) for index, it in timed.items() if it.since_ms > 0]
    for first in range(0, len(searches), _SEARCHES_MAX):
        _seek(namespace, searches[first : first + _SEARCHES_MAX])
    indices, left = list(items), _bounded(max_bytes)
    for first in range(0, len(indices), limits.FETCH_ITEMS_MAX):
        part = indices[first : first + limits.FETCH_ITEMS_MAX]
        has_data = left < _bounded(max_bytes)
        request = pb.FetchRequest(items=[items[index] for index in part], max_bytes=max(0, left))
        # If the partitions need several calls, only the last call waits for new records.
        is_waiting = part[-1] == indices[-1] and not has_data and len(results) == first
        reply, lease = _ask(namespace, request, wait_s * len(part) / len(indices) * is_waiting)
        for index, item in zip(part, reply.items, strict=True):
            if index in timed:
                _skip_segments(timed[index], items[index], item)
        found = _read_large(namespace, reply.items, lease) or _read(namespace, reply.items, lease)
        for index, item, data in zip(part, reply.items, found, strict=True):
            limit = min(left, items[index].max_bytes)
            result = results[index] = _cut(items[index], item, data, limit, has_data)
            if isinstance(result, Fetched) and result.data:
                left, has_data = left - len(result.data), True
                if index in timed:
                    results[index] = result._replace(data=_skip_batches(timed[index], result.data))
    return [results[index] for index in range(len(wanted))]


def _seek(namespace: Namespace, searches: Sequence[tuple[pb.FetchRequest.Item, int]]) -> None:
    """Advances each item's offset past topic segments whose records are all before `since_ms`.

    It reads no data. An item with an error is left unchanged, so that the fetch reports the error.
    """
    request = pb.FetchRequest(max_bytes=_BYTES_MAX)
    for asked, since_ms in searches:
        for timestamp in (None, since_ms):
            request.items.add(
                topic=asked.topic,
                partition=asked.partition,
                offset=asked.offset,
                timestamp=timestamp,
            )
    items = _ask(namespace, request, 0)[0].items
    for (asked, _), here, found in zip(searches, items[::2], items[1::2], strict=True):
        # Do not seek if `timestamp_max` is unknown, as the search would skip such a topic segment.
        if here.segments and here.segments[0].timestamp_max >= 0:
            start = found.segments[0].start_offset if found.segments else found.searched_offset
            asked.offset = max(asked.offset, start)


def _skip_segments(
    wanted: FetchByTime, asked: pb.FetchRequest.Item, item: pb.FetchReply.Item
) -> None:
    """Removes the topic segments outside the time range, and advances the offset to the rest."""
    kept: list[pb.Segment] = []
    for segment in item.segments:
        if wanted._may_match(segment.timestamp_max, segment.is_log_append_time):
            kept.append(segment)
        elif not kept:
            asked.offset = segment.end_offset
    if len(kept) < len(item.segments):
        del item.segments[:]
        item.segments.extend(kept)


def _skip_batches(wanted: FetchByTime, data: memoryview) -> memoryview:
    kept = []
    for start, end, _ in frames(data):
        header = Header._make(HEADER.unpack_from(data, start))
        if wanted._may_match(header.timestamp_max, bool(header.attributes & LOG_APPEND_TIME)):
            kept.append(data[start:end])
    return data if sum(map(len, kept)) == len(data) else memoryview(b"".join(kept))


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
        fetched = checked(_cut(asked, item, data, _BYTES_MAX, has_data=False))
        search = partial(first_since, fetched.data, asked.offset, timestamp_ms)
        if found := off_loop(search):  # The search decompresses batches, which takes CPU time.
            return found
        if item.searched_offset >= item.end_offset:
            return None
        asked.offset = item.searched_offset


def offset_of_max_timestamp(
    namespace: Namespace, name: str, partition: int
) -> tuple[int, int] | None:
    """See `Streams.offset_of_max_timestamp`."""
    check_partition(name, partition)
    ranges = namespace.call(methods.DESCRIBE_TOPIC, pb.TopicRequest(topic=name)).ranges
    most = probe = ranges[partition].timestamp_max if partition < len(ranges) else 0
    least, newest = 0, None
    # Probe the partition's largest timestamp first. If the record with that timestamp was deleted,
    # a binary search finds the largest one that remains.
    while least <= most:
        if found := offset_for_time(namespace, name, partition, probe):
            least, newest = found[1] + 1, found
        else:
            most = probe - 1
        probe = (least + most) // 2 if newest else least
    return newest


def watch(
    namespace: Namespace, positions: Sequence[tuple[str, int, int]], wait_s: float
) -> list[Fetched | HoldfastError]:
    """See `Streams.watch`."""
    wait_ms = min(round(1000 * wait_s), limits.FETCH_WAIT_MS_MAX)
    request = pb.FetchRequest(wait_ms=wait_ms, is_watch=True)
    for name, partition, offset in positions:
        check_partition(name, partition)
        check_integer("offset", offset, 0, 2**63 - 1)
        request.items.add(topic=name, partition=partition, offset=offset)
    with interruptible():
        reply = namespace.call(methods.FETCH, request)
    return [
        error_of(it.error)
        if it.HasField("error")
        else Fetched(memoryview(b""), offset, it.start_offset, it.end_offset, it.topic_id)
        for (*_, offset), it in zip(positions, reply.items, strict=True)
    ]


def _bounded(nbytes: int) -> int:
    return min(max(1, nbytes), _BYTES_MAX)


def _ask(
    namespace: Namespace, request: pb.FetchRequest, wait_s: float
) -> tuple[pb.FetchReply, SliceLease]:
    """Long-polls until a reply has a topic segment or an error, or until `wait_s` has passed."""
    end_s, request.knows_fitted = monotonic() + wait_s, True
    while True:
        began_s, left_s = now_s(), max(0.0, end_s - monotonic())
        request.wait_ms = min(round(1000 * left_s), limits.FETCH_WAIT_MS_MAX)
        reply = namespace.call(methods.FETCH, request)
        # The loop is needed because a metadata node waits `FETCH_WAIT_MS_MAX` at most.
        is_over = monotonic() > end_s - _EARLY_S
        if is_over or any(it.segments or it.HasField("error") for it in reply.items):
            namespace.slice_leases.grace_s = reply.grace_ms / 1000
            # The lease needs no slices yet. A topic segment that is dropped or merged from now on
            # stays readable for the grace period anyway.
            return reply, SliceLease(namespace.slice_leases, (), began_s)


def _read_large(
    namespace: Namespace, items: Sequence[pb.FetchReply.Item], lease: SliceLease
) -> list[memoryview | HoldfastError]:
    """A zero-copy version of `_read`, for items that each have one large topic segment or none.

    Returns an empty list if the items do not qualify, or if a chunk is lost.
    """
    wanted: dict[tuple[tuple[int, ...], int], list[tuple[int, FileExtent]]] = defaultdict(list)
    for index, item in enumerate(items):
        for segment in item.segments:
            if len(item.segments) > 1 or segment.bytes < _LARGE_BYTES:
                return []
            (extent,) = extents.unpack(segment.extent)
            # The result would keep whole chunks in memory, which is wasteful for a short extent.
            if extent.length < 2 * CHUNK_BYTES[extent.size_class]:
                return []
            wanted[tuple(item.spaces), extent.size_class].append((index, extent))
    found: list[memoryview | HoldfastError] = [
        error_of(item.error) if item.HasField("error") else memoryview(b"") for item in items
    ]
    for (spaces, size_class), parts in wanted.items():
        chunk_bytes, starts = CHUNK_BYTES[size_class], []
        keys: list[bytes] = []
        for _, extent in parts:
            starts.append(len(keys) * chunk_bytes + extent.slice_offset % chunk_bytes)
            keys += extent.chunk_keys()
        view = uncleared(len(keys) * chunk_bytes)
        try:
            with (
                Memory(view) as memory,
                Transfer(namespace, spaces, lease, is_put=False) as transfer,
            ):
                transfer.add(size_class, keys, memory.region, 0)
                transfer.finish()
        except Corrupt:
            return []
        except HoldfastError as error:
            return [error if item.segments else it for item, it in zip(items, found, strict=True)]
        for (index, extent), start in zip(parts, starts, strict=True):
            found[index] = view[start : start + extent.length]
    return found


def _read(
    namespace: Namespace,
    items: Sequence[pb.FetchReply.Item],
    lease: SliceLease,
    *,
    is_retry: bool = False,
) -> list[memoryview | HoldfastError]:
    """Returns the concatenated topic segments of each item. A shared chunk is read only once.

    An item ends before a lost segment, so that the records in front of it can be read.
    """
    view = uncleared(sum(each.bytes for item in items for each in item.segments))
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
        if len(items) > 1 and isinstance(error, Corrupt):  # Find out which items are damaged.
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
    """Sets the batches' offsets, and returns up to `limit` bytes of batches from `asked.offset`."""
    if isinstance(data, HoldfastError):
        return data
    first = last = at = 0
    next_offset = asked.offset
    partition = item.start_offset, item.end_offset, item.topic_id
    for segment in item.segments:
        if not (ends := place(data[at : at + segment.bytes], segment)):
            if last > first:
                break
            return Corrupt(
                f"offsets {segment.start_offset} to {segment.end_offset - 1} in partition "
                f"{asked.partition} of topic {asked.topic!r} were not written as record batches: "
                "continue behind them"
            )
        if skipped := bisect_right(ends, asked.offset, key=itemgetter(1)):
            first = at + ends[skipped - 1][0]
        taken = bisect_right(ends, first + limit - at, key=itemgetter(0))
        if not has_data and last <= first:
            taken = max(taken, min(skipped + 1, len(ends)))
        if taken > skipped:
            last, next_offset = at + ends[taken - 1][0], ends[taken - 1][1]
        if taken < len(ends):
            break
        at += segment.bytes
    return Fetched(data[first:last], next_offset, *partition)
