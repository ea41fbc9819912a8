"""The content of an open file, without its uncommitted changes."""

from __future__ import annotations

import os
import tempfile
from typing import IO

from holdfast import FileStat, PinnedFile
from holdfast_gateways.fuse.overlay import Overlay
from holdfast_gateways.fuse.read_cache import BLOCK_BYTES, ReadCache


class StoredContent:
    """One version of a file in the cluster."""

    def __init__(self, pinned: PinnedFile[FileStat], cache: ReadCache) -> None:
        self.pinned = pinned
        self._cache = cache
        self.size = pinned.info.size
        self.stored_bytes = self.size - pinned.info.hole_bytes

    def read(self, start: int, end: int) -> memoryview | bytes:
        return self._cache.read(self.pinned, start, end)

    def ranges(self) -> list[tuple[int, int]]:
        return self.pinned.stored_ranges()

    def close(self) -> None:
        """Unpins the file. Running reads can finish, as unused data is kept for a grace period."""
        self._cache.drop(self.pinned)
        self.pinned.close()


class LocalContent:
    """A temporary local copy of an open file that was unlinked from the cluster."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self.size = self.stored_bytes = os.fstat(file.fileno()).st_size

    @classmethod
    def copy_of(cls, source: StoredContent) -> LocalContent:
        file = tempfile.TemporaryFile()  # noqa: SIM115
        file.truncate(source.size)
        content = cls(file)
        for start, end in source.ranges():
            for at in range(start, end, BLOCK_BYTES):
                content._write(at, source.read(at, min(end, at + BLOCK_BYTES)))
        return content

    def fileno(self) -> int:
        return self._file.fileno()

    def read(self, start: int, end: int) -> bytes:
        return os.pread(self._file.fileno(), end - start, start)

    def ranges(self) -> list[tuple[int, int]]:
        """Returns the whole file as one range, because holes are not tracked."""
        return [(0, self.size)]

    def apply(self, overlay: Overlay) -> None:
        size = overlay.size(self.size)
        if overlay.cut is not None:
            self._file.truncate(min(self.size, overlay.cut))
        for each in overlay.ranges:
            if each.data is not None:
                self._write(each.start, each.data)
                continue
            for at in range(each.start, end := min(each.end, self.size), BLOCK_BYTES):
                self._write(at, bytes(min(BLOCK_BYTES, end - at)))
        self._file.truncate(size)
        self.size = self.stored_bytes = size

    def close(self) -> None:
        self._file.close()

    def _write(self, offset: int, data: memoryview | bytes | bytearray) -> None:
        self._file.seek(offset)
        self._file.write(data)
        self._file.flush()
