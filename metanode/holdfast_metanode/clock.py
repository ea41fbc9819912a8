"""The clock interface. The metadata node reads the time only through it."""

from __future__ import annotations

import time
from functools import cached_property
from pathlib import Path
from typing import Protocol


class Clock(Protocol):
    """A source of time, which tests/simulation replaces."""

    def monotonic_ms(self) -> int:
        """Returns milliseconds that never run backwards, for deadlines and timers."""

    def unix_ms(self) -> int:
        """Returns the Unix time in milliseconds, only for timestamps of commands and tickets."""


class MachineClock(Clock, Protocol):
    """What `ClusterClock` needs of a machine. Its `unix_ms` may jump."""

    @property
    def boot_id(self) -> str:
        """An id that differs between machines, and after each reboot."""

    def boot_ms(self) -> int:
        """Milliseconds since the machine booted, including those in which it was suspended."""


class SystemClock:
    """The machine's clocks."""

    @cached_property
    def boot_id(self) -> str:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()

    def boot_ms(self) -> int:
        return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000

    def monotonic_ms(self) -> int:
        """Returns CLOCK_BOOTTIME, because a leader lease must expire while the machine sleeps."""
        return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000

    def unix_ms(self) -> int:
        return time.time_ns() // 1_000_000
