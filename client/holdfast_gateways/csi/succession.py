"""How one mounter follows another on a node, while both run."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path

import structlog

from holdfast.errors import FailedPrecondition
from holdfast_gateways.csi.mounter import CLOSE_S
from holdfast_gateways.csi.server import lock_socket

_LOG = structlog.get_logger("csi")
_POLL_S = 0.05


class Succession:
    """The mounter that serves has the lock of the socket, and the next one a second lock.

    With a `handover_s` of 0, neither waits for the other.
    """

    def __init__(self, socket: Path, handover_s: float) -> None:
        self._socket, self._queue = socket, Path(f"{socket}.next")
        self._handover_s = handover_s
        self._end_s = 0.0
        self._has_successor = False
        self._lock: int | None = None

    def begin(self) -> None:
        """Returns once no other mounter serves the socket. Raises FailedPrecondition."""
        end_s, place = time.monotonic() + self._handover_s + CLOSE_S, None
        while (lock := _try_lock(self._socket)) is None and self._handover_s:
            if place is None and (place := _try_lock(self._queue)) is not None:
                _LOG.info("waiting for the running mounter to be stopped")
            if time.monotonic() > end_s:
                break
            time.sleep(_POLL_S)
        if place is not None:
            os.close(place)
        self._lock = lock_socket(self._socket) if lock is None else lock

    def wait_for_successor(self, has_mounts: Callable[[], bool]) -> None:
        """After a signal: returns once there is a successor, no mount, or no time left."""

        def is_over() -> bool:
            if (free := _try_lock(self._queue)) is not None:
                os.close(free)
            self._has_successor = free is None
            return self._has_successor or not has_mounts()

        self._end_s = time.monotonic() + self._handover_s
        if self._handover_s:
            _LOG.info("waiting for a successor to take the mounts over")
            _wait(is_over, self._end_s)

    def hand_over(self, has_mounts: Callable[[], bool]) -> None:
        """Gives a successor the socket, and the rest of the time to take the mounts over."""
        if self._has_successor and self._lock is not None:
            os.close(self._lock)
            _wait(lambda: not has_mounts(), self._end_s)


def _try_lock(socket: Path) -> int | None:
    try:
        return lock_socket(socket)
    except FailedPrecondition:
        return None


def _wait(is_done: Callable[[], bool], end_s: float) -> None:
    while not is_done() and time.monotonic() < end_s:
        time.sleep(_POLL_S)
