"""Keeps the pages of a memory map from undoing other clients' changes.

The kernel writes whole pages, also the bytes that the program has not touched.
"""

from __future__ import annotations

from collections import deque
from mmap import PAGESIZE
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from holdfast import FileStat, PinnedFile
from holdfast.errors import FailedPrecondition
from holdfast_gateways.fuse.overlay import Changes, Overlay, Range
from holdfast_gateways.fuse.read_cache import BLOCK_BYTES
from holdfast_kvstore.objects.limits import FILE_BYTES_MAX, RANGES_MAX

_STEPS_MIN, _STEPS_MAX = 8, 1024
"""A few steps outlast the pages that lack them, because those may still be on their way here."""
_LOADED_RANGES_MAX = 4096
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
    """As holes, the ranges that the kernel has loaded while this was the newest change."""

    def may_change(self, ranges: list[tuple[int, int]]) -> bool:
        return self.before.ranges_id(ranges) != self.after.ranges_id(ranges)


class ForeignChanges:
    """The versions between which other clients have changed an open file.

    They are not kept pinned: they are needed for seconds, and unused data has a grace period.
    """

    def __init__(self, generation: int) -> None:
        self._steps: deque[_Step] = deque()
        self._known_from = generation

    def add(
        self,
        generation: int,
        before: PinnedFile[FileStat],
        after: PinnedFile[FileStat],
        written: Changes | None,
        oldest: int,
    ) -> None:
        """Notes a change. `after` also has this mount's `written` changes, if any. No cached page
        is from a generation before `oldest`."""
        steps, is_own_last = self._steps, bool(after.info.previous_etag)
        own = written.overlay if written and not written.is_append else Overlay()
        if is_own_last:
            spans, own = own.spans(), Overlay()
            own.ranges = [Range(start, end, None) for start, end in spans]
        steps.append(_Step(generation, before, after, own, is_own_last, Overlay()))
        while len(steps) > (_STEPS_MIN if steps[0].generation <= oldest else _STEPS_MAX):
            self._known_from = steps.popleft().generation

    def is_lacked_by(self, changes: Changes, start: int, end: int) -> bool:
        """Returns whether `changes` has a mapped page in a range from before the newest change."""
        if not (changes.mapped and self._steps):
            return False
        newest, pages = self._steps[-1].generation, range(start - start % PAGESIZE, end, PAGESIZE)
        return any(changes.mapped.get(page, newest) < newest for page in pages)

    def note_loaded(self, start: int, end: int, cached: int) -> None:
        """Notes that the kernel's pages in a range have every change so far. No cached page is
        from a generation before `cached`."""
        if not self._steps:
            return
        newest = self._steps[-1]
        if len(newest.loaded.ranges) < _LOADED_RANGES_MAX:
            newest.loaded.punch(start, end)
        elif cached >= newest.generation:  # The writes of older pages have arrived by now.
            newest.loaded.punch(0, FILE_BYTES_MAX)

    def loaded_at(self, start: int, end: int, cached: int) -> dict[int, int]:
        """Returns by its offset the generation in which the kernel loaded each page of a range.

        A drop of the pages does not tell: Linux may write back a copy of a page, which the drop
        does not wait for. It does wait for that copy before it loads the page again.
        """
        steps = [it for it in reversed(self._steps) if it.loaded.within(start, end)]
        pages, oldest = range(start, end, PAGESIZE), min(self._known_from, cached)

        def generation_of(page: int) -> int:
            last = min(end, page + PAGESIZE)
            return next((it.generation for it in steps if it.loaded.covers(page, last)), oldest)

        return {it: generation_of(it) for it in pages} if steps else dict.fromkeys(pages, oldest)

    def merge_into(self, changes: Changes) -> None:
        """Copies into each mapped page the changes that it lacks. Raises FailedPrecondition if both
        sides have changed a byte."""
        if (oldest := min(changes.mapped.values())) < self._known_from:
            raise _conflict()
        hull = [(min(changes.mapped), max(changes.mapped) + PAGESIZE)]
        steps = [it for it in self._steps if it.generation > oldest and it.may_change(hull)]
        for start, end, since in _runs(changes.mapped) if steps else ():
            lacked = [it for it in steps if it.generation > since]
            for each in changes.overlay.within(start, end):
                data = np.frombuffer(each.data or bytearray(), np.uint8)
                first = max(start, each.start)
                _merge(data[first - each.start : end - each.start], first, lacked)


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
        differs = np.frombuffer(each.data, np.uint8) != below
        edges = np.flatnonzero(np.diff(differs, prepend=False, append=False))
        if len(changed.ranges) + len(edges) // 2 > RANGES_MAX:
            return None
        for start, end in edges.reshape(-1, 2).tolist():
            changed.write(each.start + start, bytes(each.data[start:end]))
    changed.end = overlay.end
    return changed if len(changed.ranges) <= RANGES_MAX else None


def _merge(ours: _Bytes, offset: int, steps: list[_Step]) -> None:
    steps = [it for it in steps if it.may_change([(offset, offset + len(ours))])]
    merged = ours.copy()
    is_changed, is_untouched = np.zeros((2, len(ours)), bool)
    for step in steps:
        before = _read(step.before, offset, len(ours), step.own)
        after = _read(step.after, offset, len(ours), step.own if step.is_own_last else None)
        differs = before != after
        merged[differs] = after[differs]
        is_changed |= differs
        is_untouched |= differs & ((ours == before) | (ours == after))
    if (is_changed & ~is_untouched).any():
        raise _conflict()
    ours[:] = merged


def _read(
    version: PinnedFile[FileStat], offset: int, nbytes: int, above: Overlay | None = None
) -> _Bytes:
    data = bytearray(version.read(offset, nbytes).ljust(nbytes, b"\0"))
    if above is not None:
        above.apply(offset, data)
    return np.frombuffer(data, np.uint8)


def _conflict() -> FailedPrecondition:
    return FailedPrecondition(
        "another client has changed bytes that were also written through a memory map here: take "
        "turns under a lock, and call msync before unlocking"
    )
