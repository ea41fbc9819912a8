"""Keeps the pages of a memory map from undoing other clients' changes.

The kernel writes whole pages, also the bytes that the program has not touched.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from holdfast import FileStat, PinnedFile
from holdfast.errors import FailedPrecondition
from holdfast_gateways.fuse.overlay import Range
from holdfast_gateways.fuse.read_cache import BLOCK_BYTES

_STEPS_MAX = 64
_Bytes = NDArray[np.uint8]


class _Step(NamedTuple):
    generation: int
    """The `Node.generation` that began with this change."""
    before: PinnedFile[FileStat]
    after: PinnedFile[FileStat]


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
        oldest: int,
    ) -> None:
        """Notes a change. No page is from a generation before `oldest`."""
        steps = self._steps
        steps.append(_Step(generation, before, after))
        while steps and (steps[0].generation <= oldest or len(steps) > _STEPS_MAX):
            self._known_from = steps.popleft().generation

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


def _merge(ours: _Bytes, offset: int, steps: list[_Step]) -> None:
    merged = ours.copy()
    is_changed, is_untouched = np.zeros((2, len(ours)), bool)
    for step in steps:
        before, after = (_read(it, offset, len(ours)) for it in (step.before, step.after))
        differs = before != after
        merged[differs] = after[differs]
        is_changed |= differs
        is_untouched |= differs & ((ours == before) | (ours == after))
    if (is_changed & ~is_untouched).any():
        raise _conflict()
    ours[:] = merged


def _read(version: PinnedFile[FileStat], offset: int, nbytes: int) -> _Bytes:
    return np.frombuffer(version.read(offset, nbytes).ljust(nbytes, b"\0"), np.uint8)


def _conflict() -> FailedPrecondition:
    return FailedPrecondition(
        "another client has changed bytes that were also written through a memory map here: take "
        "turns under a lock, and call msync before unlocking"
    )
