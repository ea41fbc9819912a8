"""Blocks of open files that were read, or read ahead."""

from __future__ import annotations

from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from threading import Lock

from holdfast import FileStat, PinnedFile
from holdfast_kvstore.runtime.lru import LruCache

BLOCK_BYTES = 1 << 20
"""The size of the largest chunk. A data node reads whole chunks, so smaller reads of a large file
would save it nothing."""
_AHEAD_BLOCKS_MAX = 32
_FETCH_BLOCKS_MAX = 8
_BEHIND_BLOCKS = 4
"""How many blocks are kept behind a sequential reader. A few are enough, because the kernel caches
the data that was read."""
_RANDOM_STREAK_MAX = 2
"""A run of up to this many blocks does not count as sequential. A random fault in a memory map can
touch that many, because the kernel also reads the pages around it."""
_FETCHERS = 4
Content = PinnedFile[FileStat]


@dataclass(slots=True)
class _Block:
    fetch: Future[memoryview]
    """The read that delivers this block. Blocks that are fetched together share it."""
    start: int
    nbytes: int
    streak: int = 0
    """How many consecutive blocks were read up to this one; 0 while it is unread."""


class ReadCache:
    """A mount's block cache. Read-ahead grows with the length of each sequential run of reads."""

    def __init__(self, bytes_max: int) -> None:
        self._ahead_blocks_max = min(_AHEAD_BLOCKS_MAX, bytes_max // BLOCK_BYTES // 4)
        self._lock = Lock()
        self._blocks: LruCache[tuple[Content, int], _Block] = LruCache(bytes_max)
        self._indices: dict[Content, set[int]] = {}
        self._fetchers = ThreadPoolExecutor(_FETCHERS, "holdfast-read-ahead")

    def read(self, content: Content, start: int, end: int) -> memoryview | bytes:
        end = min(end, content.info.size)
        if start >= end:
            return b""
        parts = [
            self._block(content, at // BLOCK_BYTES)[max(0, start - at) : end - at]
            for at in range(start - start % BLOCK_BYTES, end, BLOCK_BYTES)
        ]
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def drop(self, content: Content) -> None:
        with self._lock:
            for index in list(self._indices.get(content, ())):
                self._remove(content, index)

    def _block(self, content: Content, index: int) -> memoryview:
        with self._lock:
            block = self._blocks.get((content, index))
            # A failed read-ahead must not fail a later read.
            is_missing = block is None or (block.fetch.done() and bool(block.fetch.exception()))
            if block is None or is_missing:
                self._add(content, index, 1)
                block = self._blocks.peek((content, index))
                assert block is not None, "the newest block is not evicted"
            if not block.streak:
                before = self._blocks.peek((content, index - 1))
                block.streak = 1 + (before.streak if before else 0)
                self._read_ahead(content, index, block.streak)
        if is_missing:
            _fetch(block.fetch, content, index, 1)
        return block.fetch.result()[block.start : block.start + block.nbytes]

    def _read_ahead(self, content: Content, index: int, streak: int) -> None:
        if streak > _BEHIND_BLOCKS:
            self._remove(content, index - _BEHIND_BLOCKS)
        window = min(self._ahead_blocks_max, 4 * (streak - _RANDOM_STREAK_MAX))
        blocks = -(-content.info.size // BLOCK_BYTES)
        first, last = index + 1, min(blocks, index + 1 + window)
        while first < last:
            count = 0
            limit = min(_FETCH_BLOCKS_MAX, window, blocks - first)
            while count < limit and (content, first + count) not in self._blocks:
                count += 1
            if count:
                fetch = self._add(content, first, count)
                self._fetchers.submit(_fetch, fetch, content, first, count)
            first += count or 1

    def _add(self, content: Content, first: int, count: int) -> Future[memoryview]:
        fetch: Future[memoryview] = Future()
        for index in range(first, first + count):
            nbytes = min(BLOCK_BYTES, content.info.size - index * BLOCK_BYTES)
            block = _Block(fetch, (index - first) * BLOCK_BYTES, nbytes)
            self._indices.setdefault(content, set()).add(index)
            for evicted, _ in self._blocks.put((content, index), block, nbytes):
                self._remove(*evicted)
        return fetch

    def _remove(self, content: Content, index: int) -> None:
        self._blocks.pop((content, index))
        if indices := self._indices.get(content):
            indices.discard(index)
            if not indices:
                del self._indices[content]


def _fetch(fetch: Future[memoryview], content: Content, first: int, count: int) -> None:
    try:
        offset = first * BLOCK_BYTES
        buffer = bytearray(min(count * BLOCK_BYTES, content.info.size - offset))
        content.read_into(buffer, offset)
        fetch.set_result(memoryview(buffer))
    except Exception as error:
        fetch.set_exception(error)
