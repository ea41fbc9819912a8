"""Tracks groups that moved away from this node and whose blocks have not been dropped yet."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from holdfast_datanode.cluster.assignment import Assignment
from holdfast_datanode.native.interface import Serving

_WRAPS = 2
"""The release worker moves the same cursor, so the first end may be of a walk begun elsewhere."""


class LeftBehind:
    """Drops what stayed behind of a group before this node has to do with that group again.

    Nobody tells this node of deletes in groups that it neither owns nor owned before the moves
    under way. What it keeps of them for callers with older maps would come back as if it had
    never been deleted, or in place of what was written elsewhere since.
    """

    def __init__(self, serving: Serving, *, restored: bool) -> None:
        """restored: the node may have started with blocks of an earlier life, on flash."""
        self._serving = serving
        self._restored = restored
        self._kept: npt.NDArray[np.bool_] | None = None
        self._left: npt.NDArray[np.bool_] = np.zeros(0, dtype=np.bool_)

    def drop_returning(
        self, assignment: Assignment, space_known: int, *, is_recovering: bool = False
    ) -> None:
        """To be called before the route of `assignment` is installed.

        space_known: highest number of the spaces that were known before. Blocks of a newer one did
        not stay behind: they were put here just now.
        is_recovering: nothing is dropped, and a returning group keeps what stayed behind.
        """
        if assignment.kept is None:
            return
        kept = _groups(assignment.kept, assignment.group_count)
        if self._kept is None:
            self._kept = kept
            self._left = ~kept if self._restored else np.zeros_like(kept)
            entered = _groups(assignment.entered, assignment.group_count)
            if self._restored and entered.any() and not is_recovering:
                # Somebody else had them while this node was away, and was told of deletes.
                self._drop(entered, assignment.space_last)
            return
        if len(self._kept) != len(kept):
            # Groups were split, each into neighbours.
            parts = len(kept) // len(self._kept)
            self._kept, self._left = (np.repeat(each, parts) for each in (self._kept, self._left))
        self._left |= self._kept & ~kept
        returning = self._left & kept
        if returning.any() and not is_recovering:
            self._drop(returning, space_known)
        self._left &= ~returning
        self._kept = kept

    def _drop(self, groups: npt.NDArray[np.bool_], space_last: int) -> None:
        others = np.packbits(~groups, bitorder="little").tobytes()
        for _ in range(_WRAPS):
            while not self._serving.retain_groups(len(groups), others, space_last):
                pass


def _groups(bitmap: bytes, group_count: int) -> npt.NDArray[np.bool_]:
    bits = np.frombuffer(bitmap, dtype=np.uint8)
    return np.unpackbits(bits, count=group_count, bitorder="little").astype(np.bool_)
