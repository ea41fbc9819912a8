"""CPU time of processes, from the kernel's accounting."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

_TICK_S = 1.0 / os.sysconf("SC_CLK_TCK")


def cpu_seconds(pid: int | None = None) -> float:
    """User and system seconds that a process has used; `None` is this one. Resolution 10 ms."""
    stat = Path(f"/proc/{pid or 'self'}/stat").read_text(encoding="ascii")
    fields = stat.rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) * _TICK_S


def tree_cpu_seconds(root: int | None = None) -> float:
    """Returns the CPU time of a process and of its descendants, also those that have ended."""
    stats = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            stats[int(path.parent.name)] = path.read_bytes().rpartition(b")")[2].split()

    def ticks(pid: int) -> int:
        children = (child for child, fields in stats.items() if int(fields[1]) == pid)
        return sum(map(int, stats[pid][11:15])) + sum(map(ticks, children))

    return ticks(root or os.getpid()) * _TICK_S


def resident_kib(pid: int) -> int:
    """Returns the resident memory of a process."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGESIZE") >> 10
