"""Keeps the text of files between searches."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence

from holdfast import Entry, Volume
from holdfast.errors import HoldfastError
from holdfast_gateways.mcp.tree import TEXT_BYTES_MAX, shown_text

BINARY = b"\0"
"""Stands for the content of any binary file."""
_ENTRY_BYTES = 400
_IDLE_SEARCHES = 8


class TextCache:
    """Holds versions of files by inode and ETag, up to `capacity_bytes`.

    A full cache evicts only what the last few searches have not used. With plain LRU, each search
    of a tree that is larger than the cache would evict every file just before its next use.
    """

    def __init__(self, volume: Volume, capacity_bytes: int) -> None:
        self._volume = volume
        self._room = capacity_bytes
        self._texts: OrderedDict[tuple[int, str], tuple[bytes, int]] = OrderedDict()
        """Each text and the search that last used it, the least recently used first."""
        self.searches = 0
        """The number of the present search."""

    def texts(self, entries: Sequence[Entry]) -> list[bytes | HoldfastError]:
        """Returns the text of each file as UTF-8. Those that it lacks are fetched in one batch."""
        found: dict[str, bytes | HoldfastError] = {}
        for entry in entries:
            if kept := self._texts.pop(key := (entry.inode, entry.etag), None):
                self._texts[key], found[entry.path] = (kept[0], self.searches), kept[0]
        if missing := [entry for entry in entries if entry.path not in found]:
            paths, batch = [entry.path for entry in missing], self._volume.batch
            contents = batch.get(paths, bytes_max=4 * TEXT_BYTES_MAX, return_exceptions=True)
            # A file that has changed since it was listed must not be kept under its old ETag.
            present = batch.stat(paths, return_exceptions=True)
            for entry, data, now in zip(missing, contents, present, strict=True):
                found[entry.path] = data
                if isinstance(data, bytes):
                    text = found[entry.path] = BINARY if 0 in data else shown_text(data).encode()
                    if now == entry:
                        self._keep((entry.inode, entry.etag), text)
        return [found[entry.path] for entry in entries]

    def _keep(self, key: tuple[int, str], text: bytes) -> None:
        needed = len(text) + _ENTRY_BYTES
        while self._room < needed and self._texts:
            oldest, used = next(iter(self._texts.values()))
            if used > self.searches - _IDLE_SEARCHES:
                break
            self._texts.popitem(last=False)
            self._room += len(oldest) + _ENTRY_BYTES
        if self._room >= needed and key not in self._texts:
            self._texts[key] = text, self.searches
            self._room -= needed
