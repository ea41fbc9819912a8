"""Defers stop signals to points where no process or folder is half created."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType


def stop_signals() -> list[signal.Signals]:
    """Returns the signals that stop a process, without SIGHUP if it is ignored (`nohup`)."""
    is_nohup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    return [signal.SIGTERM, signal.SIGINT, *([] if is_nohup else [signal.SIGHUP])]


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
        before = {number: signal.signal(number, self._note) for number in stop_signals()}
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    @contextmanager
    def interruptible(self) -> Iterator[None]:
        """A context in which a stop signal raises KeyboardInterrupt. If a signal has arrived
        earlier, entering the context raises it at once."""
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
