"""Reads the kernel's mount table."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

OWN_TABLE = Path("/proc/self/mountinfo")
_ESCAPE = re.compile(rb"\\([0-7]{3})")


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


def mount_of(path: Path) -> Mount | None:
    """Returns the mount that holds a path, unless a chroot hides it."""
    mounts = {Path(os.fsdecode(it.point)): it for it in parse_mounts(OWN_TABLE.read_bytes())}
    path = path.resolve()
    return next((mounts[it] for it in (path, *path.parents) if it in mounts), None)
