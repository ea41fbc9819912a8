"""The rows of a volume, read through a stack of layers in which upper rows hide lower ones.

An empty value is a whiteout: it hides a lower row without replacing it.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence

from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import namespace_pb2 as ns

ENTRY = b"d"
LONG_ENTRY = b"D"
INODE = b"i"
"""The only kind of row that refers to slices. The parts of uploads are inodes too."""
ORPHAN = b"o"
CHANGE = b"c"
UPLOAD = b"u"
SETTINGS = b"s"
LOCKS = b"l"
LOCK_SESSION = b"e"


def rows_prefix(rows: int) -> bytes:
    """Returns what the keys of one layer's rows start with."""
    return tables.u64_key(tables.LAYER_ROWS, rows)


def extents_in(key: bytes, value: bytes | None) -> bytes:
    """Returns the packed extents of a stored row, of any kind."""
    return ns.Inode.FromString(value).extents if value and key[:1] == INODE else b""


class Rows:
    """Reads a stack of layers. `stack` holds the numbers of their rows, the top one first."""

    def __init__(self, reader: Reader, stack: Sequence[int]) -> None:
        self._reader = reader
        self._prefixes = [rows_prefix(rows) for rows in stack]

    @property
    def depth(self) -> int:
        """The number of layers."""
        return len(self._prefixes)

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of `key`, or None."""
        for prefix in self._prefixes:
            value = self._reader.get(prefix + key)
            if value is not None:
                return value or None
        return None

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields (key without `prefix`, value) in order, from `prefix + start` on.

        Whiteouts are included, so that the caller can bound its work.
        """
        scans = [self._scan_layer(depth, prefix, start) for depth in range(self.depth)]
        last = None
        for key, _, value in heapq.merge(*scans) if scans[1:] else scans[0]:
            if key != last:
                last = key
                yield key, value

    def _scan_layer(
        self, depth: int, prefix: bytes, start: bytes
    ) -> Iterator[tuple[bytes, int, bytes]]:
        prefix = self._prefixes[depth] + prefix
        skip = len(prefix)
        for key, value in self._reader.scan(prefix, start):
            yield key[skip:], depth, value


class WritableRows(Rows):
    """Writes to the top layer of a stack, and keeps the reference counts of slices right."""

    def __init__(self, writer: Writer, stack: Sequence[int], slices: Slices) -> None:
        super().__init__(writer, stack)
        self._writer = writer
        self._slices = slices
        self._top = self._prefixes[0]
        self._lower = Rows(writer, stack[1:])

    def put(self, key: bytes, value: bytes) -> None:
        """Sets a row that refers to no slices, before or after."""
        self._writer.put(self._top + key, value)

    def put_inode(self, key: bytes, inode: ns.Inode, *, is_new: bool = False) -> None:
        """Sets an inode. `is_new` promises that the key has no row."""
        before = b"" if is_new else extents_in(key, self._writer.get(self._top + key))
        self._slices.exchange(before, inode.extents)
        self._writer.put(self._top + key, inode.SerializeToString(deterministic=True))

    def delete(self, key: bytes) -> None:
        """Removes a row of any kind."""
        if key[:1] == INODE:
            self._slices.exchange(extents_in(key, self._writer.get(self._top + key)), b"")
        if self._lower.get(key) is None:
            self._writer.delete(self._top + key)
        else:
            self._writer.put(self._top + key, b"")
