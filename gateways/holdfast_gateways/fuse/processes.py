"""Reads from /proc the state of the threads that make requests.

A thread in a PID namespace that the mount cannot see has the number 0.
"""

from __future__ import annotations

import signal
from collections.abc import Iterable
from contextvars import ContextVar
from pathlib import Path

CALLER: ContextVar[int] = ContextVar("caller", default=0)
_PF_EXITING, _PF_SIGNALED = 0x4, 0x400


def is_killed(thread: int) -> bool:
    """Returns whether a thread has a pending SIGKILL, or is already dying of a signal."""
    if not (fields := _status(thread)):
        return False
    return bool(int(fields[6]) & _PF_SIGNALED or int(fields[28]) >> (signal.SIGKILL - 1) & 1)


def sees_results(thread: int) -> bool:
    """Returns False if the thread may be exiting. The kernel then discards errors of `close`."""
    fields = _status(thread)
    return bool(fields) and not int(fields[6]) & _PF_EXITING and not is_killed(thread)


def _status(thread: int) -> list[bytes]:
    try:
        return Path(f"/proc/{thread}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []


def is_another_process(thread: int, others: Iterable[int]) -> bool:
    """Returns True only if `thread` is certainly in a different process than all `others`."""
    own = Path(f"/proc/{thread}/task")
    return own.exists() and all(
        Path(f"/proc/{other}").exists() and not (own / str(other)).exists() for other in others
    )
