"""The caller's handle of a process that the fork server has started."""

from __future__ import annotations

import os
import select
import signal
import socket
import subprocess
from contextlib import suppress

MESSAGE_BYTES_MAX = 32


class OwnedSocket(socket.socket):
    """Takes over a socket and makes it non-blocking. It closes when it is dropped."""

    def __init__(self, given: socket.socket) -> None:
        super().__init__(fileno=given.detach())
        self.setblocking(False)

    def __del__(self) -> None:
        self.close()


class ForkedProcess:
    """Offers the part of `subprocess.Popen` that controls a process. Thread-safe."""

    def __init__(self, name: str, pid: int, channel: socket.socket) -> None:
        self.name, self.pid, self._channel = name, pid, OwnedSocket(channel)

    def poll(self) -> int | None:
        """Returns None while the process runs, and a negative status if a signal has ended it."""
        try:
            status = self._channel.recv(MESSAGE_BYTES_MAX, socket.MSG_PEEK)
        except BlockingIOError:
            return None
        # An empty status means that the server was killed, and that the process then exited and
        # closed its end of the channel. The real exit status is unknown.
        return int(status.removeprefix(b"exited")) if status else -signal.SIGKILL

    def has_exited(self, timeout_s: float = 0.0) -> bool:
        """Waits up to `timeout_s` for the process to exit, and returns whether it has."""
        return is_readable(self._channel, timeout_s)

    def wait(self, timeout: float) -> int:
        """Returns the exit status. Raises `subprocess.TimeoutExpired` after `timeout` seconds."""
        if not self.has_exited(timeout) or (status := self.poll()) is None:
            raise subprocess.TimeoutExpired(self.name, timeout)
        return status

    def send_signal(self, number: int) -> None:
        """Sends a signal unless the process has exited."""
        if not self.has_exited():
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def is_readable(channel: socket.socket, timeout_s: float) -> bool:
    """Waits up to `timeout_s` for a message or the end of the stream."""
    poller = select.poll()
    poller.register(channel, select.POLLIN)
    return bool(poller.poll(max(0.0, timeout_s) * 1000))
