"""A file of a volume that a call reads."""

from __future__ import annotations

import io
from typing import TYPE_CHECKING, Any

import numpy as np

from holdfast import Volume
from holdfast_kvstore.objects.slices import CHUNK_BYTES

if TYPE_CHECKING:
    from holdfast.gateways.sql.sources.scope import Scope

_CHUNK_BYTES = max(CHUNK_BYTES)


class OpenFile:
    """One version of a file, open until its call ends. Thread-safe."""

    def __init__(self, scope: Scope, volume: Volume, path: str) -> None:
        self._scope = scope
        self._pinned = scope.held.enter_context(volume.pin(path))
        self.path, self.url = path, f"holdfast://{volume.name}/{path}"
        self.entry = self._pinned.info
        self.size, self.etag = self.entry.size, self.entry.etag
        self.version = (self.url, self.etag, self.size, self.entry.inode, self.entry.ctime_ns)
        """Differs between any two contents."""

    def read(self, offset: int, length: int) -> memoryview:
        """Returns a range, and counts it as scanned."""
        # Data nodes deliver whole chunks, which go straight into the buffer without a copy.
        end = min(offset + length, self.size)
        first, last = offset - offset % _CHUNK_BYTES, min(end + -end % _CHUNK_BYTES, self.size)
        if end <= offset:
            return memoryview(b"")
        chunks = np.empty(last - first, np.uint8).data
        with self._scope.callback():
            count = self._pinned.read_into(chunks, first)
        assert count == len(chunks)
        self._scope.count(end - offset)
        return chunks[offset - first : end - first]

    def stream(self, buffer_bytes: int = 1 << 20) -> io.BufferedReader:
        """Returns a file object with a position of its own."""
        return io.BufferedReader(_Cursor(self), buffer_bytes)


class _Cursor(io.RawIOBase):
    def __init__(self, file: OpenFile) -> None:
        self._file, self._position = file, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = 0) -> int:
        self._position = offset + (0, self._position, self._file.size)[whence]
        return self._position

    def readinto(self, buffer: Any) -> int:
        data = self._file.read(self._position, len(buffer))
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)
