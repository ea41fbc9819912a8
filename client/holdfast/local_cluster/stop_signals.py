"""Defers stop signals to points where no process or folder is half created."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

_NUMBERS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


class StopSignals:
    """Turns SIGTERM, SIGINT and SIGHUP into one KeyboardInterrupt, inside `interruptible`.

    Elsewhere a signal is only recorded. An exception between creating a process or folder and
    recording it would leak that process or folder.
    """

    def __init__(self) -> None:
        self._arrived = False
        self._raises = False

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Installs the signal handlers, and restores the old ones on exit. Main thread only."""
        before = {number: signal.getsignal(number) for number in _NUMBERS}
        if before[signal.SIGHUP] is signal.SIG_IGN:  # Under `nohup`, SIGHUP must stay ignored.
            del before[signal.SIGHUP]
        for number in before:
            signal.signal(number, self._note)
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    @contextmanager
    def interruptible(self) -> Iterator[None]:
        """Encloses a wait that a stop signal, even an earlier one, ends with KeyboardInterrupt."""
        self._raises = True
        try:
            if self._arrived:
                raise KeyboardInterrupt
            yield
        finally:
            self._raises = False

    def _note(self, number: int, frame: FrameType | None) -> None:
        self._arrived = True
        if self._raises:
            # Raise only once, so that a second signal does not interrupt the cleanup.
            self._raises = False
            raise KeyboardInterrupt
