"""Encrypts what DuckDB spills, with a key that only this process has.

All spill files are extents of one file without a name, which vanishes with the process. Each write
is sealed by itself, and its nonce and tag stay in memory.
"""

from __future__ import annotations

import os
import secrets
import tempfile
from collections import defaultdict
from functools import partial
from threading import Lock
from typing import NamedTuple

from holdfast_gateways.sql.engine.file_systems import FileSystem, Handle
from holdfast_native import EncryptionKey

DIRECTORY = "spill://files"
_EXTENT_BYTES = 32 << 10
"""Extents are multiples of this size, as DuckDB's blocks are, so that a free one soon fits."""


class _Record(NamedTuple):
    extent: int
    """The offset of the ciphertext in the file on the disk."""
    length: int
    trailer: bytes


class SpillFiles(FileSystem):
    """DuckDB's temporary files. Thread-safe. Raises OSError if `directory` is not writable."""

    protocol = "spill"

    def __init__(self, directory: str, bytes_max: int) -> None:
        super().__init__()
        self._disk = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115
        self._bytes_max, self._key = bytes_max, EncryptionKey(secrets.token_bytes(32))
        self._lock = Lock()
        self._files: dict[str, dict[int, _Record]] = {}
        self._free: dict[int, list[int]] = defaultdict(list)
        self._end = 0
        self.is_full = False
        """Whether a write has failed since `clear`."""

    def clear(self) -> None:
        """Gives the disk space back, once no statement is running."""
        with self._lock:
            self._files, self._end, self.is_full = {it: {} for it in self._files}, 0, False
            self._free.clear()
            self._disk.truncate(0)

    def _write(self, path: str, offset: int, data: bytes) -> int:
        sealed = memoryview(self._key.seal(b"", data))
        with self._lock:
            self._release(self._files[path].pop(offset, None))
            free = self._free[size := _extent_bytes(len(data))]
            extent = free.pop() if free else self._end
            self._end = max(self._end, extent + size)
            self._files[path][offset] = _Record(extent, len(data), bytes(sealed[len(data) :]))
        try:
            if self._end > self._bytes_max:
                raise OSError("the statement's disk space is used up")
            if os.pwrite(self._disk.fileno(), sealed[: len(data)], extent) < len(data):
                raise OSError("the disk is full")
        except OSError:
            self.is_full = True
            raise
        return len(data)

    def _read(self, path: str, offset: int, length: int) -> bytes:
        """Returns a range that begins where a write began, as all of DuckDB's reads do."""
        pieces = []
        while length > 0:
            record = self._files[path][offset]
            sealed = os.pread(self._disk.fileno(), record.length, record.extent) + record.trailer
            if (data := self._key.open(b"", sealed)) is None:
                raise OSError("a spill file was damaged on the gateway's disk")
            pieces.append(data[:length])
            offset, length = offset + record.length, length - record.length
        return b"".join(pieces)

    def _release(self, record: _Record | None) -> None:
        if record is not None:
            self._free[_extent_bytes(record.length)].append(record.extent)

    def open(self, path: str, mode: str = "rb", **options: object) -> Handle:
        self._files.setdefault(path, {})
        return Handle(partial(self._read, path), partial(self._write, path))

    def info(self, path: str, **options: object) -> dict[str, object]:
        if path == DIRECTORY:
            return {"name": path, "size": 0, "type": "directory"}
        with self._lock:
            if (records := self._files.get(path)) is None:
                raise FileNotFoundError(path)
            last = max(records, default=0)
            size = last + records[last].length if records else 0
        return {"name": path, "size": size, "type": "file"}

    def ls(self, path: str, *_: object, **options: object) -> list[str]:
        return []

    def rm(self, path: str, *_: object, **options: object) -> None:
        with self._lock:
            for record in self._files.pop(path, {}).values():
                self._release(record)

    def touch(self, path: str, *_: object, **options: object) -> None:
        """Keeps the content. DuckDB calls this to cut off a file's unused end, without a size."""


def _extent_bytes(length: int) -> int:
    return length if length < _EXTENT_BYTES // 8 else length + -length % _EXTENT_BYTES
