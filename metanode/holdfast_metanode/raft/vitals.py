"""Measures how long this member stands still, and how long the syncs of its log take."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from statistics import median_low
from time import monotonic, process_time

from holdfast_proto.members_pb2 import Vitals

TICK_S = 0.05
_WINDOW_S = 5.0
_SAMPLES_MAX = 128


class VitalsMeter:
    """The figures of the last few seconds. Only `time_sync` runs outside the event loop."""

    def __init__(self) -> None:
        self._pauses: deque[tuple[float, float]] = deque(maxlen=_SAMPLES_MAX)
        self._syncs: deque[tuple[float, float]] = deque(maxlen=_SAMPLES_MAX)
        """As in `_pauses`, when each one ended and how long it took."""
        self._sync_began_s: float | None = None
        self._idle_s: float | None = None
        self.is_disk_full = False

    async def tick(self) -> None:
        """Notes how late this call is, which should come every `TICK_S`.

        Time in which the process worked or waited for a core is load, and never counts as a pause.
        """
        now_s = monotonic()
        before_s, self._idle_s = self._idle_s, now_s - process_time() - _run_delay_s()
        if before_s is not None and (pause_s := self._idle_s - before_s - TICK_S) > 0:
            self._pauses.append((now_s, pause_s))

    def time_sync(self, sync: Callable[[], None]) -> None:
        began_s = self._sync_began_s = monotonic()
        sync()
        self._sync_began_s = None
        self._syncs.append((ended_s := monotonic(), ended_s - began_s))

    def read(self) -> Vitals:
        now_s = monotonic()
        paused_s, synced_s = (
            [seconds for at_s, seconds in samples.copy() if now_s - at_s < _WINDOW_S]
            for samples in (self._pauses, self._syncs)
        )
        return Vitals(
            paused_share=min(1.0, sum(paused_s) / _WINDOW_S),
            sync_s=max(median_low(synced_s or [0.0]), now_s - (self._sync_began_s or now_s)),
            is_disk_full=self.is_disk_full,
        )


def _run_delay_s() -> float:
    """Returns how long this thread has waited for a core, or 0 if the kernel does not say."""
    with suppress(OSError):
        return int(Path("/proc/thread-self/schedstat").read_bytes().split()[1]) / 1e9
    return 0.0
