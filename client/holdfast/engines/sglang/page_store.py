"""Stores one host pool's pages in one space. Calls block up to their deadline, and never raise."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Sequence
from threading import Lock

import numpy as np
import numpy.typing as npt

from holdfast import PackedKeys, Region, Segments
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.parts import part_suffixes
from holdfast.engines._core.pending_call import PartCalls, PendingCall, reason_of
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines._identity.lazy_fields import Opening
from holdfast.engines.sglang.page_layout import Numbers, PageLayout
from holdfast.errors import HoldfastError
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_kvstore.segments import Plane

_HASH_CHARACTERS = 64
_TEXT = b"text:"
KEPT_MAX = 1_024
"""The most transfer speeds that are kept until SGLang reads them. Older ones are dropped."""
_GIB = 1 << 30
_TOUCH_EVERY_S = 5.0
_TOUCHED_MAX = 4_096
Mask = npt.NDArray[np.bool_]


class HostPages:
    """A host pool's memory, registered once: pages are stored from it and loaded in place."""

    def __init__(self, layout: PageLayout, close_s: float, *, transient: bool = False) -> None:
        """Registers the memory, for only one call if `transient`. `close` waits up to `close_s`.
        Raises InvalidArgument for unusable memory, and Unsupported if pages cannot be split."""
        self.layout = layout
        self.parts = layout.parts
        self.part_bytes = layout.page_bytes // self.parts
        region_of = Region.transient if transient else Region.of_buffer
        self.regions = [region_of(span, self.part_bytes, close_s) for span in layout.spans]
        self._planes = [
            [
                Plane(
                    self.regions[piece.span],
                    base=piece.offset,
                    block_stride=piece.stride,
                    run_bytes=piece.nbytes,
                )
                for piece in layout.pieces_of(part)
            ]
            for part in range(self.parts)
        ]

    def segments(self, numbers: Numbers) -> list[Segments]:
        """Returns the segments of the pages `numbers`, part by part. Raises InvalidArgument for a
        page outside the pool, and Closed after `close`."""
        return [Segments.paged(planes, numbers) for planes in self._planes]

    def close(self) -> None:
        """Unregisters the memory. Raises DeadlineExceeded while calls still use it."""
        Region.close_all(self.regions)


def block_names(keys: Sequence[str], parts: int) -> list[PackedKeys | list[bytes]]:
    """Returns the block keys of the pages `keys`, part by part.

    A key of 64 hexadecimal digits is decoded as a hash. Any other key gets the prefix "text:" to
    distinguish it from hashes.
    """
    raw = [_raw(key) for key in keys]
    return [_packed([key + suffix for key in raw]) for suffix in part_suffixes(parts)]


def _raw(key: str) -> bytes:
    if len(key) == _HASH_CHARACTERS:
        try:
            found = bytes.fromhex(key)
        except ValueError:
            found = b""
        if len(found) == _HASH_CHARACTERS // 2:
            return found
    return _TEXT + key.encode()


def _packed(names: list[bytes]) -> PackedKeys | list[bytes]:
    if names and len({len(name) for name in names}) == 1:
        return PackedKeys(b"".join(names), len(names[0]))
    return names


class Speeds:
    """Sizes and speeds of the transfers in one direction, for the engine's metrics. Thread-safe."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._kept: deque[tuple[int, float]] = deque(maxlen=KEPT_MAX)

    def note(self, pages: int, nbytes: int, seconds: float) -> None:
        if pages and seconds > 0:
            with self._lock:
                self._kept.append((pages, nbytes / seconds / _GIB))

    def take(self) -> tuple[list[int], list[float]]:
        """Returns the page count and the GiB/s of each transfer since the previous call."""
        with self._lock:
            kept, self._kept = self._kept, deque(maxlen=KEPT_MAX)
        return [pages for pages, _ in kept], [speed for _, speed in kept]


class PageStore:
    """Looks up, loads and saves the pages of one pool for SGLang's storage threads."""

    def __init__(
        self,
        connection: Connection,
        opening: Opening,
        pages: HostPages,
        *,
        writes: bool = True,
        start_wait_s: float = 0.0,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """The store owns `pages` until `close`. `writes` is False if another rank stores the same
        pages. For the first `start_wait_s` seconds, calls wait for the space to open."""
        self.pages = pages
        self.loads = Speeds()
        self.saves = Speeds()
        self._connection = connection
        self._opening = opening
        self._writes = writes
        self._clock = clock
        self._waits_until = clock() + start_wait_s
        self._touched: LruCache[str, float] = LruCache(_TOUCHED_MAX)
        """When each write's prefix was last touched, keyed by the write's last page."""

    @property
    def page_bytes(self) -> int:
        return self.pages.layout.page_bytes

    def exist(self, keys: Sequence[str], *, prompt: bool = False) -> Mask:
        names = list(enumerate(block_names(keys, self.pages.parts)))

        def start(handle: SpaceHandle) -> list[PendingCall]:
            return [handle.exists(it, prompt=prompt and not part) for part, it in names]

        return self._all("lookup", len(keys), start)

    def count_prompt(self, pages: int, hit_pages: int) -> None:
        if (handle := self._opening.handle()) is not None:
            handle.count_prompt(pages, hit_pages)

    def handle(self) -> SpaceHandle | None:
        """Returns the pool's space, if it is known."""
        return self._opening.handle()

    def locate(self, keys: Sequence[str]) -> list[tuple[SpaceHandle, list[bytes]]]:
        """Returns the pool's space, if it is known, and the pages' blocks in prefix order."""
        handle, suffixes = self._opening.handle(), part_suffixes(self.pages.parts)
        if handle is None or not keys:
            return []
        return [(handle, [raw + suffix for raw in map(_raw, keys) for suffix in suffixes])]

    def prefetch(self, keys: Sequence[str]) -> None:
        """Makes the nodes read pages from flash, without waiting for them."""
        for handle, names in self.locate(keys):
            handle.prefetch(names)

    def touch_prefix(self, prefix: Sequence[str], last: str) -> None:
        """Marks a write's `prefix` as used in the background, so that it is not evicted first. The
        time is recorded under the write's `last` page, so that the next write can skip the
        touch."""
        now = self._clock()
        touched_at = self._touched.peek(prefix[-1]) if prefix else now
        if touched_at is None or now - touched_at > _TOUCH_EVERY_S:
            touched_at = now
            for handle, names in self.locate(prefix):
                handle.touch(names)
        self._touched.put(last, touched_at)

    def load(self, keys: Sequence[str], slots: Numbers) -> Mask:
        """Reads pages into `slots`, and returns a mask of hits. Missed slots are undefined."""
        return self._pages_moved("load", self.pages, keys, slots, 0)

    def save(self, keys: Sequence[str], slots: Numbers, first_position: int) -> Mask:
        """Stores pages from `slots`, and returns a mask of those that are now stored.

        `first_position` is the position of the first page in its prefix.
        """
        if not self._writes:
            self._connection.counters.add("save_pages_left_to_another_rank", len(keys))
            return np.ones(len(keys), np.bool_)
        return self._pages_moved("save", self.pages, keys, slots, first_position)

    def load_into(self, key: str, page: HostPages) -> bool:
        return bool(self._pages_moved("load", page, [key], np.zeros(1, np.int64), 0)[0])

    def save_out_of(self, key: str, page: HostPages) -> bool:
        if not self._writes:
            return True
        return bool(self._pages_moved("save", page, [key], np.zeros(1, np.int64), 0)[0])

    def clear(self) -> bool:
        """Deletes the space for every engine that uses it, and returns whether that succeeded."""
        handle = self._opening.handle()
        if handle is None:
            return False
        try:
            self._connection.drop(handle)
        except HoldfastError as error:
            self._connection.log.warning("failed to clear space %s: %s", handle.name, error)
            return False
        return True

    def close(self) -> None:
        """Unregisters the pool's memory, after the calls that use it have ended."""
        try:
            self.pages.close()
        except HoldfastError as error:
            self._connection.log.warning("failed to unregister the host pool's memory: %s", error)

    def _pages_moved(
        self, what: str, pages: HostPages, keys: Sequence[str], slots: Numbers, position: int
    ) -> Mask:
        try:
            segments = pages.segments(pages.layout.page_numbers(slots, len(keys)))
        except HoldfastError as error:
            return self._none(what, len(keys), reason_of(error))
        names = block_names(keys, pages.parts)
        began = self._clock()

        def start(handle: SpaceHandle) -> list[PendingCall]:
            parts = zip(names, segments, strict=True)
            if what == "load":
                return [handle.get(name, where) for name, where in parts]
            return [handle.put(name, where, position) for name, where in parts]

        good = self._all(what, len(keys), start)
        count = int(good.sum())
        speeds = self.loads if what == "load" else self.saves
        speeds.note(count, count * self.page_bytes, self._clock() - began)
        return good

    def _all(self, what: str, keys: int, start: Callable[[SpaceHandle], list[PendingCall]]) -> Mask:
        """Runs a call for each part of the pages. Marks the keys for which all calls succeeded."""
        handle = self._open_handle()
        if handle is None:
            return self._none(what, keys, "not_open")
        return PartCalls(start(handle)).outcome().good

    def _open_handle(self) -> SpaceHandle | None:
        left_s = self._waits_until - self._clock()
        if left_s > 0 and not self._connection.breaker.failing:
            self._opening.wait(left_s)
        return self._opening.handle()

    def _none(self, what: str, keys: int, why: str) -> Mask:
        self._connection.counters.bad(what, keys, why)
        return np.zeros(keys, np.bool_)
