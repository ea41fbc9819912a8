"""The handover from one mounter to the next on a node, while both run.

The serving mounter holds the lock of the socket. It releases the lock as soon as a new mounter
waits, and stands by with its remaining mounts. Kubernetes stops it only after the new one has taken
them all, and it can serve again if the new one exits instead.
"""

from __future__ import annotations

import math
import os
import signal
import time
from pathlib import Path

import structlog

from holdfast.errors import FailedPrecondition
from holdfast.local_cluster.stop_signals import stop_signals
from holdfast_gateways.csi.linux import hold, is_held, opened
from holdfast_gateways.csi.mounter import CLOSE_S, Mounter
from holdfast_gateways.csi.server import lock_socket

_LOG = structlog.get_logger("csi")
_POLL_S = 0.1


class Succession:
    """Decides when this mounter serves, stands by and exits.

    After a signal, other mounters have `handover_s` to take the mounts; 0 disables handovers.
    `ready_file` is created once this mounter serves and no earlier one has a mount left.
    """

    def __init__(
        self, mounter: Mounter, socket: Path, handover_s: float, ready_file: Path | None
    ) -> None:
        self._mounter, self._socket = mounter, socket
        self._waiting, self._standing_by = Path(f"{socket}.next"), Path(f"{socket}.standby")
        self._handover_s, self._ready_file = handover_s, ready_file
        self._end_s = math.inf
        """The time at which the mounts must end. It is infinite until a signal arrives."""
        self._lock = -1

    def begin(self) -> None:
        """Acquires the socket's lock and installs signal handlers. Raises FailedPrecondition."""
        if self._ready_file is not None:
            self._ready_file.unlink(missing_ok=True)
        if self._handover_s:
            with opened(hold(self._waiting)):
                end_s = time.monotonic() + CLOSE_S
                while not self._try_lock() and time.monotonic() < end_s:
                    time.sleep(_POLL_S)
        if self._lock < 0:
            self._lock = lock_socket(self._socket)
        for number in stop_signals():
            signal.signal(number, self._note_signal)

    def wait_while_serving(self) -> None:
        """Blocks until another mounter should serve, or until this one should exit."""
        while not (self._has_successor() or self._is_over()):
            if self._ready_file is not None and not self._mounter.has_inherited_mounts():
                self._ready_file.touch()
                self._ready_file = None
            time.sleep(_POLL_S)

    def stand_by(self) -> bool:
        """Lets another mounter serve. Returns True if the lock is regained, or False to exit."""
        if self._is_over():
            return False
        _LOG.info("standing by, while another mounter takes the mounts over")
        with opened(hold(self._standing_by)):
            os.close(self._lock)
            while self._end_s == math.inf:
                time.sleep(_POLL_S)
                if not is_held(self._waiting) and self._try_lock():
                    return True
        while not self._is_over():
            time.sleep(_POLL_S)
        self._mounter.forget_ended()
        return False

    def _has_successor(self) -> bool:
        is_wanted = self._end_s < math.inf and is_held(self._standing_by)
        return self._handover_s > 0 and (is_wanted or is_held(self._waiting))

    def _is_over(self) -> bool:
        if self._end_s == math.inf:
            return False
        return time.monotonic() >= self._end_s or not self._mounter.has_processes()

    def _try_lock(self) -> bool:
        try:
            self._lock = lock_socket(self._socket)
        except FailedPrecondition:
            return False
        return True

    def _note_signal(self, *_: object) -> None:
        self._end_s = min(self._end_s, time.monotonic() + self._handover_s)
