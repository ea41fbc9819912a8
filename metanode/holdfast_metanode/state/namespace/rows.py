"""The rows of a volume, read through a stack of layers in which upper rows hide lower ones.

An empty value is a whiteout: it hides a lower row without replacing it.

A *line* is a chain of layers that share one index, which lists for each key the layers that have
it. So a lookup tries each line once, however many snapshots it holds. `layer_index` builds them.
"""

from __future__ import annotations

import heapq
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from holdfast_kvstore.namespace.rows import INODE
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

ORPHAN = b"o"
CHANGE = b"c"
UPLOAD = b"u"
SETTINGS = b"s"
LOCKS = b"l"
LOCK_SESSION = b"e"
READ_LEASE = b"r"
DELEGATION = b"w"
LAPSED_DELEGATION = b"x"
_END = (b"\xff", b"")
"""A sentinel row that sorts after all others."""


def rows_prefix(rows: int) -> bytes:
    """Returns what the keys of one layer's rows start with."""
    return tables.u64_key(tables.LAYER_ROWS, rows)


def extents_in(key: bytes, value: bytes | None) -> bytes:
    """Returns the `Inode.extents` of a stored row, of any kind."""
    return ns.Inode.FromString(value).extents if value and key[:1] == INODE else b""


class Indexed(NamedTuple):
    """A layer that shares an index. Once it is fully indexed, the layers beneath it need no entries
    of their own in a `Stack`."""

    layer: int
    record: records.LayerRecord


Stack = Sequence[int | Indexed]
"""Layers from the top down. A layer outside any line is given by its `LayerRecord.rows`."""


def ancestors(reader: Reader, layer: int) -> Iterator[tuple[int, records.LayerRecord]]:
    """Yields a layer and all layers beneath it, each with its record."""
    while layer:
        data = reader.get(tables.u64_key(tables.LAYERS, layer))
        assert data is not None, "a layer that is referred to exists"
        record = records.LayerRecord.FromString(data)
        yield layer, record
        layer = record.parent


def is_indexed(record: records.LayerRecord) -> bool:
    """Returns whether all rows of a layer are in the index of its line."""
    return bool(record.index) and not record.HasField("unindexed")


def update_index(writer: Writer, layer: records.LayerRecord, key: bytes, has_row: bool) -> None:
    """Records in the index whether a layer has the row `key`, if the layer is in a line."""
    if not layer.index:
        return
    holders, own = writer.get(layer.index + key) or b"", layer.rows.to_bytes(8, "big")
    end = _end_of_visible(holders, own)
    if has_row == (holders[end - 8 : end] == own):
        return
    holders = (holders[:end] + own if has_row else holders[: end - 8]) + holders[end:]
    if holders:
        writer.put(layer.index + key, holders)
    else:
        writer.delete(layer.index + key)


def _end_of_visible(holders: bytes, highest: bytes) -> int:
    """Returns the length of the part of an index row that lists the layers up to `highest`."""
    if holders[-8:] <= highest:
        return len(holders)
    return 8 * bisect_right(range(0, len(holders), 8), highest, key=lambda at: holders[at : at + 8])


class _Source:
    """The rows of one layer, or the index of a line, within one transaction."""

    __slots__ = ("_gaps", "highest", "prefix")

    def __init__(self, rows: int, index: bytes, is_sparse: bool) -> None:
        self.prefix = index or rows_prefix(rows)
        self.highest = rows.to_bytes(8, "big") if index else b""
        """For an index, the `LayerRecord.rows` of the highest visible layer."""
        self._gaps: list[bytes] | None = [] if is_sparse else None
        """The sorted bounds of the key ranges known to be empty. Nothing may be written into
        them."""

    def get(self, reader: Reader, key: bytes) -> bytes | None:
        """Returns a row. A miss is expensive, so each one also caches the empty range after it."""
        gaps, full_key = self._gaps, self.prefix + key
        if gaps is None:
            return reader.get(full_key)
        at = bisect_right(gaps, full_key)
        if at % 2:
            return None
        found, value = next(reader.scan(self.prefix, key), _END)
        if found == full_key:
            return value
        gaps[at:at] = full_key, min([found, *gaps[at : at + 1]])
        return None


class Rows:
    """Reads a stack of layers. Nothing else may write to them meanwhile."""

    _remembers_gaps = True

    def __init__(self, reader: Reader, stack: Stack) -> None:
        self.reader = reader
        self._stack = stack
        found: list[tuple[int, bytes]] = []
        for layer in stack:
            if isinstance(layer, int):
                found.append((layer, b""))
            elif is_indexed(layer.record):
                found.append((layer.record.rows, layer.record.index))
                found += [(it.rows, it.index) for it in layer.record.below]
            else:
                found.append((layer.record.rows, b""))
        self.depth = len(found)
        """The number of layers and indexes that a lookup may have to try."""
        sparse = self.depth - 1 if self._remembers_gaps else 0
        self._sources = [_Source(*it, at < sparse) for at, it in enumerate(found)]

    def get(self, key: bytes) -> bytes | None:
        for source in self._sources:
            value = source.get(self.reader, key)
            if value is not None and source.highest:
                value = self._held_by(value, source.highest, key)
            if value is not None:
                return value or None
        return None

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields (key without `prefix`, value) in order, from `prefix + start` on.

        Whiteouts are included, so that the caller can bound its work. A key that an index lists
        only for later layers is yielded as a whiteout.
        """
        scans = [self._scan_source(rank, prefix, start) for rank in range(self.depth)]
        last, invisible = None, 0
        for key, rank, value in heapq.merge(*scans) if scans[1:] else scans[0]:
            if key == last:
                continue
            last = key
            yield key, value
            if rank == self.depth:
                *upper, lowest = self._stack
                assert isinstance(lowest, Indexed), "only an index has invisible keys"
                # If the index lists mostly keys of later layers, scan the visible ones directly.
                if (invisible := invisible + 1) > 2 * lowest.record.depth:
                    own = (record.rows for _, record in ancestors(self.reader, lowest.layer))
                    yield from Rows(self.reader, [*upper, *own]).scan(prefix, key + b"\0")
                    return

    def _scan_source(
        self, rank: int, prefix: bytes, start: bytes
    ) -> Iterator[tuple[bytes, int, bytes]]:
        source, highest = self._sources[rank].prefix, self._sources[rank].highest
        skip = len(source) + len(prefix)
        for key, value in self.reader.scan(source + prefix, start):
            if not highest:
                yield key[skip:], rank, value
            elif (held := self._held_by(value, highest, key[len(source) :])) is not None:
                yield key[skip:], rank, held
            else:
                yield key[skip:], self.depth, b""

    def _held_by(self, holders: bytes, highest: bytes, key: bytes) -> bytes | None:
        """Returns the row of the highest visible layer that an index row names, or None."""
        if not (end := _end_of_visible(holders, highest)):
            return None
        value = self.reader.get(tables.LAYER_ROWS + holders[end - 8 : end] + key)
        assert value is not None, "an index names rows that exist"
        return value


class ScatteredRows(Rows):
    """Rows without the cache of empty ranges, for lookups that are scattered over a volume."""

    _remembers_gaps = False


class WritableRows(Rows):
    """Writes to a stack's top layer, and maintains its index and the slices' reference counts."""

    # Caching empty ranges needs scans, and each scan would flush the writer's own cache.
    _remembers_gaps = False

    def __init__(
        self, writer: Writer, stack: Stack, slices: Slices, owner: ns.VolumeRecord | None
    ) -> None:
        """Opens a stack for writing. `owner` is passed on to `Slices.exchange`."""
        super().__init__(writer, stack)
        self._owner = owner
        self._writer = writer
        self._slices = slices
        self.has_written = False
        top = stack[0]
        self._indexed = None if isinstance(top, int) else top.record
        self._top = rows_prefix(top if isinstance(top, int) else top.record.rows)

    def put(self, key: bytes, value: bytes) -> None:
        """Sets a row whose old and new values refer to no slices."""
        self.has_written = True
        self._writer.put(self._top + key, value)
        if self._indexed is not None:
            update_index(self._writer, self._indexed, key, True)

    def copy_up(self, key: bytes) -> None:
        """Copies a visible row that refers to no slices into the top layer."""
        if self._writer.get(self._top + key) is None and (value := self.get(key)):
            self.put(key, value)

    def put_inode(self, key: bytes, inode: ns.Inode, *, is_new: bool = False) -> None:
        """Sets an inode. `is_new` promises that the key has no row."""
        before = b"" if is_new else extents_in(key, self._writer.get(self._top + key))
        if (after := inode.extents) != before:
            self._slices.exchange(before, after, self._owner)
        self.put(key, inode.SerializeToString(deterministic=True))

    def delete(self, key: bytes) -> None:
        if key[:1] == INODE:
            self._slices.exchange(extents_in(key, self._writer.get(self._top + key)), b"")
        self.has_written = True
        self._writer.delete(self._top + key)
        if self._indexed is not None:
            update_index(self._writer, self._indexed, key, False)
        if self.depth > 1 and self.get(key) is not None:
            self.put(key, b"")
