"""The interface through which the file operations read and write a tree's rows."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

from holdfast_proto import namespace_pb2 as ns

ENTRY = b"d"
LONG_ENTRY = b"D"
INODE = b"i"
"""The key prefix of inodes, the only rows that refer to slices. Upload parts are inodes too."""


class Rows(Protocol):
    """The rows of one volume or snapshot. Each key starts with its kind."""

    depth: int
    """The number of layers that a lookup may have to try."""

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of `key`, or None."""

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields (key without `prefix`, value) in order, from `prefix + start` on.

        A deleted row may be among them, with an empty value.
        """


class WritableRows(Rows, Protocol):
    """The rows of one volume."""

    def put(self, key: bytes, value: bytes) -> None:
        """Sets a row. Neither its old nor its new value may refer to slices."""

    def put_inode(self, key: bytes, inode: ns.Inode, *, is_new: bool = False) -> None:
        """Sets an inode. `is_new` promises that the key has no row."""

    def delete(self, key: bytes) -> None:
        """Removes a row of any kind."""
