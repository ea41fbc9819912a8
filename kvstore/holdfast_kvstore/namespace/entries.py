"""Directory entries: rows from (directory, name) to an inode number, in byte order of the names.

The name of a subdirectory ends with "/", so a depth-first walk yields paths in S3's order. A name
that is too long for a key of the store is cut into parts. Each part but the last has a marker row,
which counts the names that start with the parts up to that one.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator

from holdfast_kvstore.namespace.rows import ENTRY, LONG_ENTRY, Rows, WritableRows

PART_BYTES = 448
"""The longest name that fits in one row. A longer name is cut into parts of this size."""
_MARKER = b"\0"


def find_entry(rows: Rows, directory: int, name: bytes) -> int | None:
    """Returns the inode number of a name, or None."""
    if len(name) <= PART_BYTES:
        value = rows.get(ENTRY + directory.to_bytes(8) + name)
    else:
        value = rows.get(entry_keys(directory, name)[-1])
    return None if value is None else int.from_bytes(value, "big")


def put_entry(rows: WritableRows, directory: int, name: bytes, number: int, is_new: bool) -> None:
    """Points a name at an inode. `is_new` says that the name did not exist."""
    if len(name) <= PART_BYTES:
        rows.put(ENTRY + directory.to_bytes(8) + name, number.to_bytes(8))
        return
    keys = entry_keys(directory, name)
    rows.put(keys.pop(), number.to_bytes(8, "big"))
    if is_new:
        for marker in keys:
            _count(rows, marker, 1)


def delete_entry(rows: WritableRows, directory: int, name: bytes) -> None:
    """Removes a name that exists."""
    keys = entry_keys(directory, name)
    rows.delete(keys.pop())
    for marker in keys:
        _count(rows, marker, -1)


def scan_entries(rows: Rows, directory: int, start: bytes) -> Iterator[tuple[bytes, int]]:
    """Yields (name, inode number) from the name `start` on. A deleted name has the number 0."""
    return _scan(rows, ENTRY + directory.to_bytes(8, "big"), start)


def _scan(rows: Rows, prefix: bytes, start: bytes) -> Iterator[tuple[bytes, int]]:
    head, rest = start[:PART_BYTES], start[PART_BYTES:]
    for name, value in rows.scan(prefix, head + _MARKER if rest else head):
        if len(name) <= PART_BYTES:
            yield name, int.from_bytes(value, "big")
            continue
        part = name[:PART_BYTES]
        if not value:
            yield max(name, start), 0
            continue
        behind = _scan(rows, _continuation(prefix, part), rest if part == head else b"")
        for tail, number in behind:
            yield part + tail, number


def entry_keys(directory: int, name: bytes) -> list[bytes]:
    """Returns the keys of a name's markers, and then that of its entry."""
    prefix = ENTRY + directory.to_bytes(8, "big")
    keys = []
    while len(name) > PART_BYTES:
        part, name = name[:PART_BYTES], name[PART_BYTES:]
        keys.append(prefix + part + _MARKER)
        prefix = _continuation(prefix, part)
    keys.append(prefix + name)
    return keys


def _continuation(prefix: bytes, part: bytes) -> bytes:
    return LONG_ENTRY + hashlib.blake2b(prefix + part, digest_size=32).digest()


def _count(rows: WritableRows, marker: bytes, change: int) -> None:
    count = int.from_bytes(rows.get(marker) or b"", "big") + change
    if count:
        rows.put(marker, count.to_bytes(8, "big"))
    else:
        rows.delete(marker)
