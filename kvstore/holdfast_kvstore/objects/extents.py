"""File extents: the ranges of a file that lie in slices, sorted by offset and without overlap."""

from __future__ import annotations

import hashlib
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from holdfast_kvstore.objects.slices import CHUNK_BYTES, chunk_key, chunks_for

_RECORD = struct.Struct("<QII16sBH")
RECORD_BYTES = _RECORD.size


class FileExtent(NamedTuple):
    """`length` bytes of a file from `offset` on, found at `slice_offset` of a slice."""

    offset: int
    length: int
    slice_offset: int
    slice_id: bytes
    size_class: int
    slice_chunks: int

    @property
    def end(self) -> int:
        return self.offset + self.length

    @property
    def slice_bytes(self) -> int:
        return self.slice_chunks * CHUNK_BYTES[self.size_class]

    def chunk_keys(self) -> list[bytes]:
        """Returns the keys of the chunks that hold its bytes, in order."""
        first = self.slice_offset // CHUNK_BYTES[self.size_class]
        end = chunks_for(self.slice_offset + self.length, self.size_class)
        return [chunk_key(self.slice_id, index) for index in range(first, end)]


def pack(extents: Iterable[FileExtent]) -> bytes:
    """Serializes file extents into the form in which an inode stores them."""
    return b"".join([_RECORD.pack(*extent) for extent in extents])


def unpack(data: bytes) -> list[FileExtent]:
    """Parses the file extents that `pack` has serialized."""
    return list(map(FileExtent._make, _RECORD.iter_unpack(data)))


def slice_ids(data: bytes) -> set[bytes]:
    """Returns the ids of the slices that packed file extents refer to."""
    return {data[at : at + 16] for at in range(16, len(data), _RECORD.size)}


def clip(extents: Sequence[FileExtent], start: int, end: int) -> list[FileExtent]:
    """Returns the parts of `extents` that lie from `start` to `end`."""
    if start >= end:
        return []
    if extents and start <= extents[0].offset and extents[-1].end <= end:
        return list(extents)
    first = bisect_right(extents, start, key=lambda extent: extent.end)
    found = list(extents[first : bisect_left(extents, end, key=lambda extent: extent.offset)])
    if found and (cut := start - found[0].offset) > 0:
        head = found[0]
        found[0] = head._replace(
            offset=start, length=head.length - cut, slice_offset=head.slice_offset + cut
        )
    if found and found[-1].end > end:
        found[-1] = found[-1]._replace(length=end - found[-1].offset)
    return found


def splice(
    extents: list[FileExtent], start: int, end: int, new: Sequence[FileExtent]
) -> list[FileExtent]:
    """Replaces what lies from `start` to `end` by `new`, in place. Returns `extents`."""
    first = bisect_right(extents, start, key=lambda extent: extent.end)
    last = bisect_left(extents, end, first, key=lambda extent: extent.offset)
    touched = extents[first:last]
    behind = clip(touched, end, touched[-1].end) if touched else []
    extents[first:last] = [*clip(touched, 0, start), *new, *behind]
    return extents


def moved(extents: Iterable[FileExtent], distance: int) -> list[FileExtent]:
    """Returns the extents at offsets that are larger by `distance`."""
    return [extent._replace(offset=extent.offset + distance) for extent in extents]


def dead_bytes(extents: Sequence[FileExtent]) -> int:
    """Returns how many bytes of the slices of `extents` are not used by them."""
    stored = {extent.slice_id: extent.slice_bytes for extent in extents}
    return max(0, sum(stored.values()) - sum(extent.length for extent in extents))


def layout_digest(inline: bytes, extents: Sequence[FileExtent], start: int, end: int) -> bytes:
    """Returns a digest of the layout from `start` to `end`. Slices never change, so equal digests
    mean equal bytes."""
    inline = inline[start:end]
    parts = struct.pack("<QQI", start, end, len(inline)) + inline + pack(clip(extents, start, end))
    return hashlib.blake2b(parts, digest_size=16).digest()


def joined_digest(digests: Iterable[bytes]) -> bytes:
    """Returns one digest for the results of `layout_digest` for several ranges."""
    return hashlib.blake2b(b"".join(digests), digest_size=16).digest()
