"""The changes to a file's content and attributes that are not committed yet."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any

from holdfast import FileStat
from holdfast_kvstore.objects.limits import FILE_BYTES_MAX

_START, _END = attrgetter("start"), attrgetter("end")
_RANGE_COST_BYTES = 8192
"""Each range counts as this many extra bytes, so that a commit's size limit also limits the number
of its ranges."""


@dataclass(slots=True)
class Range:
    """Written bytes, or a hole if `data` is None."""

    start: int
    end: int
    data: bytearray | None


class Overlay:
    """Non-overlapping writes and holes on top of a file's earlier content, and any truncation."""

    def __init__(self) -> None:
        self.ranges: list[Range] = []
        """The changed ranges, sorted by offset."""
        self.cut: int | None = None
        """The smallest size that the file was truncated to."""
        self.end = 0
        """The minimum size of the file after the changes."""
        self.data_bytes = 0

    def __bool__(self) -> bool:
        return bool(self.ranges or self.end or self.cut is not None)

    @property
    def nbytes(self) -> int:
        return self.data_bytes + len(self.ranges) * _RANGE_COST_BYTES

    def size(self, below: int) -> int:
        """Returns the size of the file if the earlier content has `below` bytes."""
        return max(self.end, below if self.cut is None else min(below, self.cut))

    def write(self, offset: int, data: bytes) -> None:
        end = offset + len(data)
        self.end = max(self.end, end)
        if self.ranges and (last := self.ranges[-1]).end == offset and last.data is not None:
            last.data += data
            last.end, self.data_bytes = end, self.data_bytes + len(data)
            return
        index = bisect_right(self.ranges, offset, key=_START) - 1
        before = self.ranges[index] if index >= 0 else None
        if before is None or before.data is None or before.end < offset:
            self.ranges.insert(self._clear(offset, end), Range(offset, end, bytearray(data)))
            self.data_bytes += len(data)
            return
        inside = min(end, before.end) - offset
        view = memoryview(data)
        before.data[offset - before.start : offset - before.start + inside] = view[:inside]
        if end > before.end:
            self._clear(before.end, end)
            before.data += view[inside:]
            self.data_bytes += end - before.end
            before.end = end

    def punch(self, start: int, end: int) -> None:
        """Makes a range read as zeros, without changing the size."""
        if start < end:
            self.ranges.insert(self._clear(start, end), Range(start, end, None))

    def truncate(self, size: int) -> None:
        self.clip(size)
        self.cut = size if self.cut is None else min(self.cut, size)
        self.end = size

    def clip(self, size: int) -> None:
        """Drops the ranges beyond `size`."""
        if self.ranges and self.ranges[-1].end > size:
            self._clear(size, self.ranges[-1].end)

    def spans(self) -> list[tuple[int, int]]:
        """Returns the (start, end) of each changed range."""
        return [(each.start, each.end) for each in self.ranges]

    def shift(self, distance: int) -> None:
        """Moves appended data, because the file's end has moved."""
        for each in self.ranges:
            each.start, each.end = each.start + distance, each.end + distance
        self.end += distance

    def covers(self, start: int, end: int) -> bool:
        """Returns whether a range can be read without the earlier content."""
        end = end if self.cut is None else min(end, self.cut)
        for each in self.within(start, end):
            if each.start <= start:
                start = each.end
        return start >= end

    def apply(self, offset: int, buffer: bytearray) -> None:
        """Applies the changes to `buffer`, which holds the earlier content from `offset` on."""
        end = offset + len(buffer)
        if self.cut is not None and self.cut < end:
            start = max(offset, self.cut)
            buffer[start - offset :] = bytes(end - start)
        for each in self.within(offset, end):
            first, last = max(offset, each.start), min(end, each.end)
            buffer[first - offset : last - offset] = (
                bytes(last - first)
                if each.data is None
                else each.data[first - each.start : last - each.start]
            )

    def within(self, start: int, end: int) -> list[Range]:
        """Returns the changed ranges that overlap a range."""
        first = bisect_right(self.ranges, start, key=_END)
        return self.ranges[first : bisect_left(self.ranges, end, key=_START)]

    def _clear(self, start: int, end: int) -> int:
        """Removes what lies within a range, and returns the index at which the range belongs."""
        if not self.ranges:
            return 0
        first = bisect_right(self.ranges, start, key=_END)
        last = bisect_left(self.ranges, end, key=_START)
        removed = self.ranges[first:last]
        self.data_bytes -= sum(len(each.data or b"") for each in removed)
        head = [_part(each, each.start, start) for each in removed[:1] if each.start < start]
        tail = [_part(each, end, each.end) for each in removed[-1:] if each.end > end]
        self.data_bytes += sum(len(each.data or b"") for each in head + tail)
        self.ranges[first:last] = head + tail
        return first + len(head)


@dataclass(slots=True)
class Changes:
    """The buffered changes that one commit will store."""

    overlay: Overlay = field(default_factory=Overlay)
    attributes: dict[str, Any] = field(default_factory=dict)
    is_append: bool = False
    """Whether the overlay is a single range, which the commit appends at the file's end."""
    ctime_ns: int = 0
    """The time of the latest change, or 0 while there are no changes."""
    began_at_s: float = 0.0
    mapped: dict[int, int] = field(default_factory=dict)
    """By their offsets, the `Node.generation` of the pages that a memory map has written."""
    explicit: list[tuple[int, int]] = field(default_factory=list)
    """Once there are mapped pages, the ranges that were written or punched without a memory map."""
    writers: set[int] = field(default_factory=set)

    def write_pages(self, offset: int, data: bytes, generations: dict[int, int]) -> None:
        """Adds pages of a memory map, which never extend a file."""
        if not self.mapped:
            self.explicit = self.overlay.spans()
        end = self.overlay.end
        self.overlay.write(offset, data)
        self.overlay.end = end
        self.mapped |= generations

    def explicit_spans(self) -> list[tuple[int, int]]:
        """Returns the ranges that replace others' changes, whatever their bytes are."""
        if self.is_append:
            return []
        cut = [] if self.overlay.cut is None else [(self.overlay.cut, FILE_BYTES_MAX)]
        return [*(self.explicit if self.mapped else self.overlay.spans()), *cut]

    def applied_to(self, entry: FileStat) -> FileStat:
        attributes = {**self.attributes, "ctime_ns": self.ctime_ns}
        if "mode" in attributes:
            attributes["mode"] |= entry.mode & ~0o7777
        return entry._replace(**attributes)


def _part(whole: Range, start: int, end: int) -> Range:
    data = None if whole.data is None else whole.data[start - whole.start : end - whole.start]
    return Range(start, end, data)
