"""Keeps the pages of a memory map from undoing other clients' changes.

The kernel writes whole pages, also the bytes that the program has not touched. A byte of such a
page lacks the changes that came after the kernel last loaded it, or wrote it by another call.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from mmap import PAGESIZE
from threading import Lock
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from holdfast import FileStat, PinnedFile
from holdfast.errors import FailedPrecondition
from holdfast_gateways.fuse.overlay import Changes, Overlay, Range
from holdfast_gateways.fuse.read_cache import BLOCK_BYTES
from holdfast_gateways.fuse.tree import Node
from holdfast_kvstore.objects.limits import FILE_BYTES_MAX, RANGES_MAX

_STEPS_MIN, _STEPS_MAX = 8, 1024
"""A few steps outlast the pages that lack them, because those may still be on their way here."""
_LOADED_RANGES_MAX = 4096
"""Beyond this, a step's ranges are joined as soon as the kernel has dropped the older pages."""
_Bytes = NDArray[np.uint8]


class _Step(NamedTuple):
    generation: int
    """The `Node.generation` that began with this change."""
    before: PinnedFile[FileStat]
    after: PinnedFile[FileStat]
    own: Overlay
    """This mount's commit between the versions. It is kept only as holes if it came last."""
    is_own_last: bool
    loaded: Overlay
    """As holes, the ranges in which the kernel's pages have this change and all earlier ones."""

    def may_change(self, ranges: list[tuple[int, int]]) -> bool:
        return self.before.ranges_id(ranges) != self.after.ranges_id(ranges)


class ForeignChanges:
    """The versions between which other clients have changed an open file.

    They are not kept pinned: they are needed for seconds, and unused data has a grace period.
    `layers` returns the file's uncommitted changes. Call `merge_into` under the file's commit lock,
    and the other methods under its state lock.
    """

    def __init__(self, node: Node, layers: Callable[[], list[Changes]]) -> None:
        self._node = node
        self._layers = layers
        self._steps: deque[_Step] = deque()
        self._known_from = node.generation
        self._loaded_lock = Lock()

    def add(
        self, before: PinnedFile[FileStat], after: PinnedFile[FileStat], written: Changes | None
    ) -> None:
        """Notes the change that began the current generation. `after` also has this mount's
        `written` changes, if any."""
        steps, is_own_last = self._steps, bool(after.info.previous_etag)
        own, loaded = written.overlay if written and not written.is_append else Overlay(), Overlay()
        if is_own_last:
            spans, own = own.spans(), Overlay()
            own.ranges = [Range(start, end, None) for start, end in spans]
        for changes in self._layers():
            for span in changes.explicit_spans():
                loaded.punch(*span)
        steps.append(_Step(self._node.generation, before, after, own, is_own_last, loaded))
        oldest = self._oldest_generation()
        while len(steps) > (_STEPS_MIN if steps[0].generation <= oldest else _STEPS_MAX):
            self._known_from = steps.popleft().generation

    def _oldest_generation(self) -> int:
        """Returns the oldest generation that a cached or an uncommitted page may be from."""
        mapped = [min(it.mapped.values()) for it in self._layers() if it.mapped]
        return min([*mapped, self._node.cached_generation])

    def is_lacked(self, start: int, end: int) -> bool:
        """Returns whether an uncommitted mapped page in a range lacks the newest change."""
        if not self._steps:
            return False
        newest, pages = self._steps[-1].generation, range(start - start % PAGESIZE, end, PAGESIZE)
        mapped = [it.mapped for it in self._layers() if it.mapped]
        return any(it.get(page, newest) < newest for it in mapped for page in pages)

    def note_read(self, start: int, end: int, size: int) -> None:
        """Notes that the kernel fills its pages in a range, of a file that has `size` bytes."""
        if not self._steps or self.is_lacked(start, end):
            return
        # The kernel may zero the rest of the page in which it takes the file to end.
        if start <= (known := self._node.kernel_size) < min(end, size):
            self._note_loaded(start, known)
            start = known + -known % PAGESIZE
        self._note_loaded(start, end)

    def note_written(self, changes: Changes, start: int, end: int) -> None:
        """Notes a change that was made without a memory map, which the kernel's pages have too."""
        if changes.mapped:
            changes.explicit.append((start, end))
        if self._steps:
            self._note_loaded(start, end)

    def _note_loaded(self, start: int, end: int) -> None:
        newest = self._steps[-1]
        is_crowded = len(newest.loaded.ranges) >= _LOADED_RANGES_MAX
        if is_crowded and self._oldest_generation() >= newest.generation:
            start, end = 0, FILE_BYTES_MAX  # The writes of older pages have arrived by now.
        with self._loaded_lock:
            newest.loaded.punch(start, end)

    def loaded_at(self, start: int, end: int) -> dict[int, int]:
        """Returns by its offset the generation in which the kernel loaded each page of a range.

        A drop of the pages does not tell: Linux may write back a copy of a page, which the drop
        does not wait for. It does wait for that copy before it loads the page again.
        """
        oldest = min(self._known_from, self._node.cached_generation)
        pages = dict.fromkeys(range(start, end, PAGESIZE), oldest)
        with self._loaded_lock:
            for step in (it for it in self._steps if it.loaded.within(start, end)):
                for page in pages:
                    if step.loaded.covers(page, min(end, page + PAGESIZE)):
                        pages[page] = step.generation
        return pages

    def merge_into(self, changes: Changes, size: int) -> None:
        """Copies into each mapped page the changes that it lacks. Raises FailedPrecondition if both
        sides have changed a byte, or if the map has changed one beyond the file's `size`."""
        if (oldest := min(changes.mapped.values())) < self._known_from:
            raise _conflict()
        hull = [(min(changes.mapped), max(changes.mapped) + PAGESIZE)]
        steps = [it for it in self._steps if it.generation > oldest]
        is_behind = any(it.may_change(hull) for it in steps)
        for start, end, since in _runs(changes.mapped) if is_behind else ():
            lacked = [it for it in steps if it.generation > since]
            for each in changes.overlay.within(start, end):
                data = np.frombuffer(each.data or bytearray(), np.uint8)
                first = max(start, each.start)
                self._merge(data[first - each.start : end - each.start], first, lacked)
        for each in changes.overlay.within(size, FILE_BYTES_MAX):
            if any((each.data or b"")[max(0, size - each.start) :]):
                raise _conflict()

    def _merge(self, ours: _Bytes, offset: int, steps: list[_Step]) -> None:
        """Merges three versions of each byte: as the kernel got it, ours, and the newest."""
        end, original, merged = offset + len(ours), ours.copy(), ours.copy()
        is_lacking, is_changed = np.ones(len(ours), bool), np.zeros(len(ours), bool)
        for step in reversed(steps):
            with self._loaded_lock:
                for each in step.loaded.within(offset, end):
                    is_lacking[max(0, each.start - offset) : each.end - offset] = False
            if not step.may_change([(offset, end)]):
                continue
            before = _read(step.before, offset, len(ours), step.own)
            after = _read(step.after, offset, len(ours), step.own if step.is_own_last else None)
            differs = (before != after) & is_lacking
            np.copyto(merged, after, where=differs & ~is_changed)
            np.copyto(original, before, where=differs)
            is_changed |= differs
        is_touched = ours != original
        if (is_touched & (ours != merged)).any():
            raise _conflict()
        with self._loaded_lock:  # Both sides have written the same value there.
            for first, last in _spans(is_touched).tolist():
                steps[-1].loaded.punch(offset + first, offset + last)
        ours[:] = merged


def _runs(pages: dict[int, int]) -> list[tuple[int, int, int]]:
    """Returns the (start, end, generation) of adjacent pages of one generation, up to a block."""
    runs: list[tuple[int, int, int]] = []
    for page, generation in sorted(pages.items()):
        is_adjacent = page % BLOCK_BYTES and runs and runs[-1][1:] == (page, generation)
        runs.append((runs.pop()[0] if is_adjacent else page, page + PAGESIZE, generation))
    return runs


def changed_bytes(overlay: Overlay, version: PinnedFile[FileStat]) -> Overlay | None:
    """Returns an overlay with only the bytes that differ from `version`, which needs no condition.
    Returns None if that does not fit one commit."""
    changed, truncation = Overlay(), Overlay()
    changed.cut = truncation.cut = overlay.cut
    for each in overlay.ranges:
        if each.data is None:
            changed.punch(each.start, each.end)
            continue
        below = _read(version, each.start, len(each.data), truncation)
        spans = _spans(np.frombuffer(each.data, np.uint8) != below)
        if len(changed.ranges) + len(spans) > RANGES_MAX:
            return None
        for start, end in spans.tolist():
            changed.write(each.start + start, bytes(each.data[start:end]))
    changed.end = overlay.end
    return changed if len(changed.ranges) <= RANGES_MAX else None


def _spans(mask: NDArray[np.bool_]) -> NDArray[np.intp]:
    """Returns a row with the start and the end of each run of true values."""
    return np.flatnonzero(np.diff(mask, prepend=False, append=False)).reshape(-1, 2)


def _read(
    version: PinnedFile[FileStat], offset: int, nbytes: int, above: Overlay | None = None
) -> _Bytes:
    data = bytearray(version.read(offset, nbytes).ljust(nbytes, b"\0"))
    if above is not None:
        above.apply(offset, data)
    return np.frombuffer(data, np.uint8)


def _conflict() -> FailedPrecondition:
    return FailedPrecondition(
        "another client may have changed bytes that were also written through a memory map here: "
        "take turns under a lock, and call msync before unlocking"
    )
