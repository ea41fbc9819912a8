"""The content of an open file, without its uncommitted changes."""

from __future__ import annotations

import os

from holdfast import FileStat, PinnedFile
from holdfast_gateways.fuse.overlay import Overlay
from holdfast_gateways.fuse.read_cache import BLOCK_BYTES, ReadCache
from holdfast_kvstore.runtime.scratch_file import ScratchFile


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

    def __init__(self, file: ScratchFile) -> None:
        self.file = file
        self.size = self.stored_bytes = file.size

    @classmethod
    def copy_of(cls, source: StoredContent) -> LocalContent:
        file = ScratchFile()
        file.truncate(source.size)
        for start, end in source.ranges():
            for at in range(start, end, BLOCK_BYTES):
                file.write(at, source.read(at, min(end, at + BLOCK_BYTES)))
        return cls(file)

    @classmethod
    def from_plaintext(cls, descriptor: int) -> LocalContent:
        """Takes over the unencrypted copy that a mount of 0.4.0 hands over."""
        file = ScratchFile()
        with os.fdopen(descriptor, "rb") as plain:
            while piece := os.pread(plain.fileno(), BLOCK_BYTES, file.size):
                file.write(file.size, piece)
        return cls(file)

    def read(self, start: int, end: int) -> bytes:
        return self.file.read(start, end)

    def ranges(self) -> list[tuple[int, int]]:
        """Returns the whole file as one range, because holes are not tracked."""
        return [(0, self.size)]

    def apply(self, overlay: Overlay) -> None:
        size = overlay.size(self.size)
        if overlay.cut is not None:
            self.file.truncate(min(self.size, overlay.cut))
        for each in overlay.ranges:
            if each.data is not None:
                self.file.write(each.start, each.data)
                continue
            for at in range(each.start, end := min(each.end, self.size), BLOCK_BYTES):
                self.file.write(at, bytes(min(BLOCK_BYTES, end - at)))
        self.file.truncate(size)
        self.size = self.stored_bytes = size

    def close(self) -> None:
        self.file.close()
