"""What /proc says about the threads that make requests.

A thread in a PID namespace that the mount cannot see has the number 0.
"""

from __future__ import annotations

import signal
from collections.abc import Iterable
from contextvars import ContextVar
from pathlib import Path

CALLER: ContextVar[int] = ContextVar("caller", default=0)
"""The thread whose request is being served."""
_PF_EXITING, _PF_SIGNALED = 0x4, 0x400


def is_killed(thread: int) -> bool:
    """A fatal signal becomes a pending SIGKILL, and then a flag of the thread that takes it."""
    if not (fields := _status(thread)):
        return False
    return bool(int(fields[6]) & _PF_SIGNALED or int(fields[28]) >> (signal.SIGKILL - 1) & 1)


def sees_results(thread: int) -> bool:
    """False if it may be ending. The kernel then closes its files, and discards the errors."""
    fields = _status(thread)
    return bool(fields) and not int(fields[6]) & _PF_EXITING and not is_killed(thread)


def _status(thread: int) -> list[bytes]:
    try:
        return Path(f"/proc/{thread}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []


def is_another_process(thread: int, others: Iterable[int]) -> bool:
    """Returns whether a thread surely shares its process with none of the others."""
    own = Path(f"/proc/{thread}/task")
    return own.exists() and all(
        Path(f"/proc/{other}").exists() and not (own / str(other)).exists() for other in others
    )
