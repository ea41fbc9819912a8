"""Keeps the pages of a memory map from undoing other clients' changes.

The kernel writes whole pages, also the bytes that the program has not touched.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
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

    def is_lacked_by(self, changes: Changes) -> bool:
        """Returns whether `changes` has pages of a memory map from before the newest change."""
        return self._is_outdated(changes.mapped_generation)

    def may_join(self, changes: Changes, since: int | None) -> bool:
        """Returns whether a write may be added to `changes`. `since` is None unless it is mapped.

        A commit merges the same changes into all its ranges. In a range that was written with
        knowledge of such a change, that would undo the write.
        """
        earlier = changes.mapped_generation
        return since == earlier or not (self._is_outdated(since) or self._is_outdated(earlier))

    def _is_outdated(self, since: int | None) -> bool:
        return since is not None and bool(self._steps) and since < self._steps[-1].generation

    def note_loaded(self, start: int, end: int) -> None:
        """Notes that the kernel's pages in a range have every change so far."""
        if self._steps:
            loaded = self._steps[-1].loaded
            if len(loaded.ranges) >= _LOADED_RANGES_MAX:  # Earlier writes have arrived by now.
                start, end = 0, FILE_BYTES_MAX
            loaded.punch(start, end)

    def loaded_at(self, start: int, end: int) -> int:
        """Returns the oldest generation in which the kernel may have loaded a written range.

        A drop of the pages does not tell: Linux may write back a copy of a page, which the drop
        does not wait for. It does wait for that copy before it loads the page again.
        """
        steps = [it for it in reversed(self._steps) if it.loaded.within(start, end)]

        def generation_of(page: int) -> int:
            last = min(end, page + PAGESIZE)
            found = (it.generation for it in steps if it.loaded.covers(page, last))
            return next(found, self._known_from)

        return min(map(generation_of, range(start, end, PAGESIZE) if steps else [start]))

    def merge_into(self, ranges: Iterable[Range], since: int) -> None:
        """Copies the changes after the generation `since` into written ranges. Raises
        FailedPrecondition if both sides have changed a byte."""
        if since < self._known_from:
            raise _conflict()
        steps = [it for it in self._steps if it.generation > since]
        for each in ranges if steps else ():
            data = np.frombuffer(each.data or bytearray(), np.uint8)
            for at in range(0, len(data), BLOCK_BYTES):
                _merge(data[at : at + BLOCK_BYTES], each.start + at, steps)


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
    span = [(offset, offset + len(ours))]
    steps = [it for it in steps if it.before.ranges_id(span) != it.after.ranges_id(span)]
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
