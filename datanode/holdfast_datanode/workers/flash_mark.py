"""Raises the flash's mark after durable blocks have changed, so that older images differ."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from holdfast_kvstore.runtime.jobs import Job
from holdfast_native import Node

_LOOK_S = 2.0
_DEADLINE_MS = 1_000
_CHANGES = ("flash_durable_used_bytes", "flash_tombstones")


class FlashMarkWorker(Job):
    """A node without durable blocks or tombstones writes no mark."""

    name = "mark"

    def __init__(
        self, node: Node, known: int, corruption_file: Path, *, accepts_old_image: bool
    ) -> None:
        """known: the mark that the cluster has of this flash."""
        super().__init__()
        self._node, self._accepts_old_image = node, accepts_old_image
        self.mark = known
        """What heartbeats report. It is never ahead of stable storage, except on an old image."""
        self._marked: tuple[int, ...] = (0,) * len(_CHANGES)
        self._corruption_file = corruption_file
        self.had_corruption = corruption_file.exists()
        """It is kept on this node too, because the node may restart before it has reported it."""

    def note_corruption(self, dropped_blocks: int) -> None:
        """Takes the number of corrupt blocks that the node has dropped since it started."""
        if dropped_blocks and not self.had_corruption:
            self.had_corruption = True
            with suppress(OSError):
                self._corruption_file.touch()

    def work(self) -> float:
        """One look."""
        stats, own = self._node.stats(), self._node.flash_mark()
        state = tuple(stats.get(name, 0) for name in _CHANGES)
        if own is None or (own < self.mark and not self._accepts_old_image):
            return _LOOK_S
        raised = max(own, self.mark) + 1
        is_due = state != self._marked or own < self.mark
        if is_due and self._node.raise_flash_mark(raised, _DEADLINE_MS):
            self.mark, self._marked = raised, state
        return _LOOK_S

    def status(self) -> dict[str, int]:
        """It has no counters."""
        return {}
