"""Lets the cluster detect flash that was rolled back, such as to an old disk snapshot."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from holdfast_kvstore.runtime.jobs import Job
from holdfast_native import Node

_LOOK_S = 2.0
_DEADLINE_MS = 1_000
_CHANGES = ("flash_durable_used_bytes", "flash_tombstones")


class FlashMarkWorker(Job):
    """Increments the mark, a counter that is stored on the flash and reported in heartbeats.

    The cluster records the mark. If a node starts with a lower one, its flash is an old image: an
    earlier copy that lacks later writes. The mark is incremented only after durable data has
    changed, so it stays the same on a node without durable data. A node that is excluded as sick
    gets no writes, so it also increments the mark to find out how fast its disk is.
    """

    name = "mark"

    def __init__(
        self,
        node: Node,
        known: int,
        corruption_file: Path,
        *,
        accepts_old_image: bool,
        is_excluded: Callable[[], bool],
    ) -> None:
        """`known` is the mark that the cluster has recorded for this flash."""
        super().__init__()
        self._node, self._accepts_old_image = node, accepts_old_image
        self._is_excluded = is_excluded
        self.mark = known
        """The mark that heartbeats report. The mark on the flash is lower only in an old image."""
        self._marked: tuple[int, ...] = (0,) * len(_CHANGES)
        self._corruption_file = corruption_file
        self.had_corruption = corruption_file.exists()
        """Whether the node ever dropped a corrupt block. A file keeps this across restarts."""

    def note_corruption(self, dropped_blocks: int) -> None:
        """Sets `had_corruption` if the node has dropped any corrupt block since it started."""
        if dropped_blocks and not self.had_corruption:
            self.had_corruption = True
            with suppress(OSError):
                self._corruption_file.touch()

    def work(self) -> float:
        """Increments the mark if the durable usage or the number of tombstones has changed."""
        stats, own = self._node.stats(), self._node.flash_mark()
        state = tuple(stats.get(name, 0) for name in _CHANGES)
        if own is None or (own < self.mark and not self._accepts_old_image):
            return _LOOK_S
        raised = max(own, self.mark) + 1
        is_due = state != self._marked or own < self.mark or self._is_excluded()
        if is_due and self._node.raise_flash_mark(raised, _DEADLINE_MS):
            self.mark, self._marked = raised, state
        return _LOOK_S
