"""The clock interface. The metadata node reads the time only through it."""

from __future__ import annotations

import time
from functools import cached_property
from pathlib import Path
from typing import Protocol


class Clock(Protocol):
    """Where time comes from; simulated in tests/simulation."""

    def monotonic_ms(self) -> int:
        """Milliseconds since some moment, never backwards. For deadlines and timers."""

    def unix_ms(self) -> int:
        """Milliseconds since 1970, UTC. For stamps on commands and tickets only."""


class MachineClock(Clock, Protocol):
    """What `ClusterClock` needs of a machine. Its `unix_ms` may jump."""

    @property
    def boot_id(self) -> str:
        """Differs between machines, and after each reboot."""

    def boot_ms(self) -> int:
        """Milliseconds since the machine booted, including those in which it was suspended."""


class SystemClock:
    """The machine's clocks."""

    @cached_property
    def boot_id(self) -> str:
        """The kernel's id of this boot."""
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()

    def boot_ms(self) -> int:
        """CLOCK_BOOTTIME, milliseconds."""
        return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000

    def monotonic_ms(self) -> int:
        """CLOCK_BOOTTIME too, because a leader's lease must expire while its machine sleeps."""
        return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000

    def unix_ms(self) -> int:
        """CLOCK_REALTIME, milliseconds."""
        return time.time_ns() // 1_000_000
