"""One version of a file, held open for reads of any range."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Any, Generic, TypeVar

from holdfast._closing import Closing
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.reading import Layout, Range, Reader
from holdfast._volumes.operations import clamped_range
from holdfast.errors import InvalidArgument
from holdfast_kvstore.objects.extents import joined_digest, layout_digest

Info = TypeVar("Info")


class PinnedFile(Closing, Generic[Info]):
    """An open version of a file, which stays readable until it is closed. Thread-safe.

    A read raises Expired if this process could not renew its slice lease, and the data is gone.
    """

    def __init__(self, reader: Reader, layout: Layout, info: Info) -> None:
        self._reader = reader
        self._layout = layout
        self.info = info
        """The attributes of this version."""

    def read(self, offset: int = 0, length: int | None = None) -> bytes:
        """Returns a range, which is cut short at the file's end."""
        start, end = clamped_range(self._layout.size, offset, length)
        return self._reader.read_bytes(self._layout, start, end)

    def read_into(self, memory: Any, offset: int = 0) -> int:
        """Fills writable memory from `offset` of the file on, and returns the bytes read."""
        with Memory(memory) as target:
            if target.view.readonly:
                raise InvalidArgument("the memory to read into is read-only")
            start, end = clamped_range(self._layout.size, offset, len(target.view))
            self._reader.read([Range(self._layout, start, end, 0)], target)
        return end - start

    def stored_ranges(self) -> list[tuple[int, int]]:
        """Returns the (start, end) of the ranges that are not holes, in order."""
        inline = len(self._layout.entry.inode.inline)
        ranges = [(0, inline)] if inline else []
        for extent in self._layout.extents:
            if ranges and extent.offset <= ranges[-1][1]:
                ranges[-1] = (ranges[-1][0], max(ranges[-1][1], extent.end))
            else:
                ranges.append((extent.offset, extent.end))
        return ranges

    def content_id(self) -> str:
        """Returns an id of the content without reading it. Equal ids mean equal bytes, even across
        clusters.

        Unlike an ETag, a writer cannot choose it. Snapshots, clones, renames and copies that share
        the data keep it. The same bytes may get another id when they are written again.
        """
        inode = self._layout.entry.inode
        # The extents name slices, which are immutable and have random ids.
        sizes = f"{inode.size} {len(inode.inline)} ".encode()
        return hashlib.sha256(sizes + inode.inline + inode.extents).hexdigest()

    def ranges_id(self, ranges: Iterable[tuple[int, int]]) -> bytes:
        """Like `content_id`, for the ranges (start, end) alone. It ignores the file's size."""
        inline, extents = self._layout.entry.inode.inline, self._layout.extents
        return joined_digest(layout_digest(inline, extents, *each) for each in ranges)

    def close(self) -> None:
        """Releases the slice lease, so that unreferenced data can be garbage-collected."""
        self._layout.release()
