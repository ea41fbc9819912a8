"""Distinguishes a slow start from a stuck one, so that a busy machine causes no false timeout."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

STALL_S = 60.0
"""How long a start may go without progress."""
START_S_MAX = 3600.0
"""How long a start may take, even with progress."""
_STEP_BYTES = 1 << 20


class StartProgress:
    """Watches processes that are starting.

    A process makes progress while its memory grows or it reads from a disk, as it does when it
    imports code, fills an arena or recovers a store. CPU time does not count, because a process
    that retries in vain uses some too.
    """

    def __init__(self, monotonic_s: Callable[[], float] = time.monotonic) -> None:
        self._monotonic_s = monotonic_s
        self._began_s = self._advanced_s = monotonic_s()
        self._seen: object = None

    def failure(self, pids: Iterable[int], state: object = None) -> str:
        """Returns the reason to stop waiting, or "". A change of `state` also counts as
        progress."""
        now_s = self._monotonic_s()
        seen = ([_work_bytes(pid) // _STEP_BYTES for pid in pids], state)
        if seen != self._seen:
            self._seen, self._advanced_s = seen, now_s
        if now_s - self._advanced_s > STALL_S:
            return f"has made no progress for {STALL_S:g} s"
        if now_s - self._began_s > START_S_MAX:
            return f"has not finished within {START_S_MAX:g} s"
        return ""


def _work_bytes(pid: int) -> int:
    total = 0
    for file, pattern, unit in (
        ("status", rb"VmHWM:\s*(\d+)", 1024),
        ("io", rb"read_bytes: (\d+)", 1),
    ):
        with suppress(OSError):  # The process has ended, or the kernel does not count its reads.
            found = re.findall(pattern, Path(f"/proc/{pid}/{file}").read_bytes())
            total += unit * sum(map(int, found))
    return total
