"""What the mount and the CSI driver share: the kernel's mount table, flushes and capacity."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from holdfast import VolumeInfo

FLUSH_XATTR = "security.holdfast.flush"
"""Reading this attribute commits deferred changes. The read gives EOPNOTSUPP on success."""
OWN_TABLE = Path("/proc/self/mountinfo")
_ESCAPE = re.compile(rb"\\([0-7]{3})")
_UNLIMITED_BYTES, _UNLIMITED_FILES = 1 << 50, 1 << 32


class Mount(NamedTuple):
    """A line of a `mountinfo` file, with the fields in the kernel's order."""

    id: bytes
    parent: bytes
    device: bytes
    root: bytes
    point: bytes
    options: bytes
    kind: bytes
    source: bytes
    settings: bytes


def parse_mounts(table: bytes) -> Iterator[Mount]:
    """Yields the mounts of a `mountinfo` file. A later one covers an earlier one at its path."""
    for line in filter(None, table.split(b"\n")):  # A path may contain a carriage return.
        head, _, tail = line.partition(b" - ")
        fields = head.split(b" ")[:6] + tail.split(b" ")[:3]
        yield Mount._make(map(_unescaped, fields) if b"\\" in line else fields)


def _unescaped(field: bytes) -> bytes:
    return _ESCAPE.sub(lambda it: bytes([int(it[1], 8)]), field)


def xattr_errno(path: Path, name: str) -> int:
    """Reads an extended attribute, and returns the errno or 0. The read always reaches the mount's
    process, because the kernel does not cache extended attributes."""
    try:
        os.getxattr(path, name)
    except OSError as error:
        return error.errno or 0
    return 0


def capacity(info: VolumeInfo) -> tuple[int, int, int, int]:
    """Returns the total bytes, free bytes, total files and free files of a mounted volume."""
    nbytes, files = info.quota_bytes or _UNLIMITED_BYTES, info.quota_files or _UNLIMITED_FILES
    free_bytes = nbytes - info.used_bytes if info.free_bytes is None else info.free_bytes
    free_files = files - info.files if info.free_files is None else info.free_files
    return nbytes, max(0, free_bytes), files, max(0, free_files)
