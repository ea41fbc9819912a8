"""A file of a volume that a call reads."""

from __future__ import annotations

import io
from itertools import groupby
from typing import Any

import numpy as np

from holdfast import Volume
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_kvstore.objects.slices import CHUNK_BYTES

_CHUNK_BYTES = max(CHUNK_BYTES)
_ENTRY_BYTES = 512
"""The memory that the cache needs for each chunk, in addition to its content."""


class OpenFile:
    """One version of a file, open until its call ends. Thread-safe."""

    def __init__(self, scope: Scope, volume: Volume, path: str) -> None:
        self._scope = scope
        self._pinned = scope.held.enter_context(volume.pin(path))
        self.path, self.url = path, f"holdfast://{volume.name}/{path}"
        self.entry = self._pinned.info
        self.size, self.etag = self.entry.size, self.entry.etag
        self._content_id = self._pinned.content_id()
        self.version = (self.url, self._content_id)

    def read(self, start: int, length: int) -> bytes:
        """Returns a range, and counts it as scanned.

        Data nodes deliver whole chunks, and neighboring ranges share them, so they are cached.
        """
        if (end := min(start + length, self.size)) <= start:
            return b""
        cache, first = self._scope.database.chunks, start - start % _CHUNK_BYTES
        chunks = {at: cache.get((self._content_id, at)) for at in range(first, end, _CHUNK_BYTES)}
        missing = {at for at, chunk in chunks.items() if chunk is None}
        for is_missing, run in groupby(list(chunks), missing.__contains__):
            if is_missing:
                chunks |= self._fetch(list(run))
        self._scope.count(end - start)
        views = (memoryview(it or b"")[max(0, start - at) : end - at] for at, it in chunks.items())
        return b"".join(views)

    def _fetch(self, offsets: list[int]) -> dict[int, bytes]:
        first, last = offsets[0], min(offsets[-1] + _CHUNK_BYTES, self.size)
        cache, data = self._scope.database.chunks, np.empty(last - first, np.uint8).data
        with self._scope.callback():
            count = self._pinned.read_into(data, first)
        assert count == len(data)
        chunks = {at: bytes(data[at - first :][:_CHUNK_BYTES]) for at in offsets}
        for at, chunk in chunks.items():
            cache.put((self._content_id, at), chunk, len(chunk) + _ENTRY_BYTES)
        return chunks

    def stream(self, buffer_bytes: int = 1 << 20) -> io.BufferedReader:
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
