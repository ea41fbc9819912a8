"""Keeps calls from waiting for a driver that stands still (docs/decisions/0024)."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from threading import Event, Thread

from holdfast._rdma.queue_pair import QueuePair
from holdfast_native import NativeError, RdmaLink

_LOOK_S = 0.5


class Watchdog:
    """Resets queue pairs that the driver has not closed between two looks.

    A get that ends early waits for that, and the driver's thread runs whatever the application has
    put into finalizers and log handlers, which may wait for that very get. The collector runs on
    one thread at a time, so it never holds both.
    """

    def __init__(self, link: RdmaLink, pairs: Mapping[int, QueuePair]) -> None:
        """pairs: the driver's, by the client's numbers."""
        self._link = link
        self._pairs = pairs
        self._stop = Event()
        self._thread = Thread(target=self._run, name="holdfast-rdma-watchdog", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Returns at once; its thread ends."""
        self._stop.set()

    def _run(self) -> None:
        before: set[int] = set()
        with contextlib.suppress(NativeError):  # A forked child: nothing here is its own.
            while not self._stop.wait(_LOOK_S):
                closing = set(self._link.closing())
                for pair in closing & before:
                    self._reset(pair)
                before = closing
                # Not by the driver: answers would wait while memory is unpinned.
                self._link.release_dropped()

    def _reset(self, pair: int) -> None:
        if queue_pair := self._pairs.get(pair):
            with contextlib.suppress(Exception):  # The device is gone, and writes no more.
                queue_pair.reset()
        self._link.closed(pair)
