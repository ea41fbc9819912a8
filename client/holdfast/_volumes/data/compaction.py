"""Rewrites the fragmented or mostly dead ranges of a file that is changed in place.

The writer does this itself, after the change that made it necessary. That keeps file data away
from the metadata nodes, and slows down whoever causes the fragmentation.
"""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate

from holdfast._volumes.batcher import checked
from holdfast._volumes.data.reading import Layout, Reader
from holdfast._volumes.data.writing import STREAM_BUFFER_BYTES, Stream, Writer
from holdfast.errors import HoldfastError
from holdfast_kvstore.objects.extents import FileExtent, layout_digest
from holdfast_kvstore.objects.limits import FILE_BYTES_MAX
from holdfast_proto import namespace_pb2 as ns

_LOG = logging.getLogger("holdfast")
_EXTENTS_TOLERATED = 64
_RUN = 32
"""The number of file extents that are merged at a time."""
_SPAN_BYTES = 2 << 20
_SPAN_DOUBLES_EVERY = 3000
"""The byte range that one merge may rewrite doubles each time the file gains this many extents."""
_DEAD_BYTES_TOLERATED = 256 << 10
_FREED_BYTES_MAX = 256 << 20
"""The total size of the slices that one round of compaction frees."""
_ROUNDS_MAX = 8
_MARGIN_BYTES_MAX = 64 << 20
_CROWDED_EXTENTS = 200_000
"""Above this many extents, merges may have any length, to keep the file below the extent limit."""
_BATCHED_BYTES_MAX = 64 << 10
_Span = tuple[int, int]


def compact_if_due(reader: Reader, writer: Writer, changed: ns.OperationResult) -> None:
    """Compacts a file after a change if that seems worthwhile. A failure is only logged."""
    count, path = changed.extent_count, changed.entry.path
    try:
        for _ in range(_ROUNDS_MAX if changed.dead_bytes > _DEAD_BYTES_TOLERATED else 0):
            with reader.open(path) as file:
                spans = _apart(_mostly_dead(file.extents))
                _rewrite_all(reader, writer, file, spans)
            if not spans:
                break
        # Merge about every eighth write. A write adds up to 3 extents, so it cannot skip the test.
        if count > _CROWDED_EXTENTS or (count > _EXTENTS_TOLERATED and count % 24 < 3):
            _merge_runs(reader, writer, changed)
    except HoldfastError as error:
        _LOG.info("file %r was not compacted: %s", path, error)


def _merge_runs(reader: Reader, writer: Writer, changed: ns.OperationResult) -> None:
    """Merges runs of file extents near the change, or anywhere if its range is not reported."""
    count, around = changed.extent_count, changed.changed
    if count > _CROWDED_EXTENTS:
        span_max, excess = None, count - _CROWDED_EXTENTS
        margin = 2 * _RUN * changed.entry.inode.size // count
    else:
        span_max = _SPAN_BYTES << (count // _SPAN_DOUBLES_EVERY)
        excess = min(count - _EXTENTS_TOLERATED, _ROUNDS_MAX * (_RUN - 1))
        margin = min(span_max, _MARGIN_BYTES_MAX)
    end = around.end + margin if changed.HasField("changed") else FILE_BYTES_MAX
    with reader.open_range(changed.entry.path, max(0, around.start - margin), end) as file:
        spans = _apart(_runs(file.extents, span_max), -(-excess // (_RUN - 1)))
        _rewrite_all(reader, writer, file, spans)


def _mostly_dead(extents: Sequence[FileExtent]) -> Iterator[_Span]:
    """Yields the file ranges that lie in slices of which more than half is unreferenced."""
    by_slice: dict[bytes, list[FileExtent]] = defaultdict(list)
    for extent in extents:
        by_slice[extent.slice_id].append(extent)
    freed = 0
    for used in by_slice.values():
        live, stored = sum(extent.length for extent in used), used[0].slice_bytes
        if stored - live <= max(live, _DEAD_BYTES_TOLERATED):
            continue
        if used[-1].end - used[0].offset <= 2 * stored:
            yield used[0].offset, used[-1].end
        else:  # The live parts are scattered over the file, so rewrite each one separately.
            yield from ((extent.offset, extent.end) for extent in used)
        if (freed := freed + stored) > _FREED_BYTES_MAX:
            return


def _runs(extents: Sequence[FileExtent], span_max: int | None) -> list[_Span]:
    """Returns the ranges of `_RUN` adjacent file extents within `span_max`, shortest first."""
    live = [0, *accumulate(extent.length for extent in extents)]
    found = []
    for first in range(len(extents) - _RUN + 1):
        start, end = extents[first].offset, extents[first + _RUN - 1].end
        # A rewrite fills holes with zeros, so a long range must be at least half data.
        justified = max(_SPAN_BYTES, 2 * (live[first + _RUN] - live[first]))
        if span_max is None or end - start <= min(span_max, justified):
            found.append((start, end))
    return sorted(found, key=lambda span: span[1] - span[0])


def _apart(spans: Iterable[_Span], count_max: int | None = None) -> list[_Span]:
    """Greedily picks up to `count_max` non-overlapping spans, and returns them sorted by offset."""
    taken: list[_Span] = []
    for start, end in spans:
        at = bisect_right(taken, start, key=lambda span: span[1])
        if at == len(taken) or end <= taken[at][0]:
            taken.insert(at, (start, end))
            if len(taken) == count_max:
                break
    return taken


def _rewrite_all(reader: Reader, writer: Writer, file: Layout, spans: list[_Span]) -> None:
    small = [(start, end) for start, end in spans if end - start <= _BATCHED_BYTES_MAX]
    count = STREAM_BUFFER_BYTES // _BATCHED_BYTES_MAX
    for group in (small[at : at + count] for at in range(0, len(small), count)):
        contents = map(checked, reader.read_each([(file, *span) for span in group]))
        operations = [_compaction(writer, file, *span) for span in group]
        for outcome in writer.commit_all(list(zip(operations, contents, strict=True))):
            checked(outcome)
    for start, end in spans:
        if end - start > _BATCHED_BYTES_MAX:
            _rewrite(reader, writer, file, start, end)


def _rewrite(reader: Reader, writer: Writer, file: Layout, start: int, end: int) -> None:
    with Stream(writer, _compaction(writer, file, start, end)) as stream:
        for at in range(start, end, STREAM_BUFFER_BYTES):
            stream.write(reader.read_bytes(file, at, min(end, at + STREAM_BUFFER_BYTES)))
        stream.commit()


def _compaction(writer: Writer, file: Layout, start: int, end: int) -> ns.WriteOperation:
    return ns.WriteOperation(
        kind=ns.WriteOperation.COMPACT,
        volume=writer.volume.id,
        path=file.entry.path,
        offset=start,
        layout_digest=layout_digest(file.entry.inode.inline, file.extents, start, end),
    )
