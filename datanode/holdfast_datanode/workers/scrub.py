"""Reads every stored block periodically, and drops those whose checksum does not match."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Protocol

from holdfast_kvstore.runtime.jobs import Job

_STEP_BYTES = 4 << 20
_REST_S_MAX = 60.0
"""The longest pause between two steps. Pauses are computed from the amount of data, which can grow
during a long one."""
_OVERDUE_PASS_S = 0.001
_PASSES_WITHIN = 2
"""The passes within `within_s`. Two are needed to verify every block in that time, because a block
that is written just behind one pass is read only by the next."""


class Scrubbing(Protocol):
    """The part of the native node that the scrubber uses."""

    def scrub(self, cursor: int, bytes_max: int) -> tuple[int, int, int, int]:
        """Verifies some blocks. Returns (next cursor or 0 at the end, blocks, bytes, dropped)."""

    def stats(self) -> Mapping[str, Any]:
        """Returns the node's statistics, including `used_bytes` and `flash_used_bytes`."""


class ScrubWorker(Job):
    """Verifies all blocks in repeated passes, as slowly as `within_s` permits."""

    name = "scrub"

    def __init__(self, node: Scrubbing, within_s: int, mib_per_s: int, stamp: Path) -> None:
        """The mtime of the file `stamp` is when the last pass ended. After a restart, the current
        pass starts over, but runs faster so that it still ends on schedule."""
        super().__init__()
        self._node = node
        self._pass_s = within_s / _PASSES_WITHIN
        self._stamp = stamp
        self._first_pass_s = max(self._pass_s - self._since_last_pass_s(), _OVERDUE_PASS_S)
        self._bytes_per_s_max = mib_per_s << 20
        self._cursor = 0
        self._progress = dict.fromkeys(
            ("passes", "blocks_read", "bytes_read", "blocks_corrupt", "last_pass_s"), 0
        )
        self._began_s = time.monotonic()
        self._is_damage_reported = self._is_urgent = False

    def hurry(self) -> None:
        """Starts a full-speed pass after damage was found, unless such a pass is running. Damage
        tends to affect many blocks, and a corrupt chunk counts as redundancy until it is read,
        which could otherwise take days."""
        self._is_damage_reported = not self._is_urgent
        self.wake()

    def work(self) -> float:
        """Verifies a few megabytes, and returns the pause that keeps to the planned rate."""
        if self._is_damage_reported:
            self._cursor, self._is_urgent, self._is_damage_reported = 0, True, False
        self._cursor, blocks, nbytes, corrupt = self._node.scrub(self._cursor, _STEP_BYTES)
        self._progress["blocks_read"] += blocks
        self._progress["bytes_read"] += nbytes
        self._progress["blocks_corrupt"] += corrupt
        if self._cursor == 0:
            self._is_urgent = False
            self._progress["passes"] += 1
            self._touch()
            self._progress["last_pass_s"] = int(time.monotonic() - self._began_s)
            self._began_s = time.monotonic()
        if self._is_urgent:
            return nbytes / self._bytes_per_s_max
        if not nbytes:
            return min(_REST_S_MAX, self._pass_s)
        stats = self._node.stats()
        used_bytes = int(stats["used_bytes"]) + int(stats.get("flash_used_bytes", 0))
        pass_s = self._pass_s if self._progress["passes"] else self._first_pass_s
        bytes_per_s = min(max(used_bytes, nbytes) / pass_s, self._bytes_per_s_max)
        return min(_REST_S_MAX, nbytes / bytes_per_s)

    def _since_last_pass_s(self) -> float:
        try:
            return max(0.0, time.time() - self._stamp.stat().st_mtime)
        except OSError:
            self._touch()
            return 0.0

    def _touch(self) -> None:
        with contextlib.suppress(OSError):  # A full disk must not stop the scrubbing.
            self._stamp.touch()

    def status(self) -> dict[str, int]:
        """Returns the counters since the start, and the duration of the last pass in seconds."""
        return dict(self._progress)
