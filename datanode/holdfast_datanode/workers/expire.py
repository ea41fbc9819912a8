"""Drops blocks whose time to live is over."""

from __future__ import annotations

from holdfast_datanode.native.interface import BlockMover
from holdfast_kvstore.runtime.jobs import Job

_SWEEPS = 64
"""The calls of `sweep` per step. One call checks only a few thousand of the index's slots, of which
there can be millions."""


class ExpireWorker(Job):
    """Sweeps the index at an interval, and continuously while it finds expired blocks."""

    name = "expire"

    def __init__(self, blocks: BlockMover, interval_ms: int) -> None:
        super().__init__()
        self._blocks = blocks
        self._interval_s = interval_ms / 1000
        self._expired = 0

    def work(self) -> float:
        dropped = sum(self._blocks.sweep() for _ in range(_SWEEPS))
        self._expired += dropped
        return 0 if dropped else self._interval_s

    def status(self) -> dict[str, int]:
        return {"blocks_expired": self._expired}
