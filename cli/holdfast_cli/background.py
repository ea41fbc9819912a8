"""Moves `holdfast up` to the background, and lets `down` and `logs` find its process."""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import signal
import struct
import sys
from pathlib import Path

import typer

from holdfast.errors import DeadlineExceeded
from holdfast_kvstore.runtime.progress import START_S_MAX

LOCK_FILE = "up.lock"
_START_DEADLINE_S = 2 * START_S_MAX
"""How long the parent waits for the cluster to start. Each startup step has a shorter deadline, so
that the user sees the step's more specific error instead of this timeout."""
_FLOCK = struct.Struct("hhqqi4x")
"""Linux's `struct flock`: type, whence, start, length and process id."""


class Detached:
    """A child process that shares the terminal until the cluster is ready, so that the user sees
    the progress and any error. The parent exits once the child is ready or has failed."""

    def __init__(self) -> None:
        """Forks, and returns only in the child. Call it before any thread or channel exists."""
        sys.stdout.flush()
        readable, self._ready = os.pipe()
        child = os.fork()
        if child:
            os.close(self._ready)
            raise typer.Exit(_wait_until_ready(child, readable))
        os.close(readable)
        os.setsid()

    def leave_terminal(self, log_path: Path) -> None:
        """Redirects the child's output to a log, and lets the parent exit with status 0."""
        sys.stdout.flush()
        with Path(os.devnull).open("rb") as nothing, log_path.open("ab") as log:
            os.dup2(nothing.fileno(), 0)
            os.dup2(log.fileno(), 1)
            os.dup2(log.fileno(), 2)
        os.write(self._ready, b"\n")
        os.close(self._ready)


def _wait_until_ready(child: int, readable: int) -> int:
    """Returns the parent's exit status: 0 once the cluster is ready, or else the child's."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda *_: os.kill(child, signal.SIGTERM))
    if not select.select([readable], [], [], _START_DEADLINE_S)[0]:
        os.kill(child, signal.SIGTERM)
        raise DeadlineExceeded(f"the cluster did not start within {_START_DEADLINE_S:g} s")
    if os.read(readable, 1):
        return 0
    # The pipe has closed without a byte, which happens only when the child exits.
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    return code if code > 0 else 1


def hold_lock(directory: Path) -> int:
    """Locks the directory's lock file, and returns the descriptor that holds the lock.

    The lock tells other commands which process runs `holdfast up` there. A PID file could outlive
    its process and then name an unrelated one, but a lock cannot.
    """
    descriptor = os.open(directory / LOCK_FILE, os.O_RDWR | os.O_CREAT, 0o600)
    fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    return descriptor


class UpProcess:
    """The `holdfast up` of a directory, as another process sees it. Close it after use."""

    def __init__(self, directory: Path) -> None:
        # Keep the lock file open. A temporary cluster deletes its directory before its process
        # exits, and the file could then no longer be opened by name.
        self._descriptor: int | None = None
        with contextlib.suppress(FileNotFoundError):
            self._descriptor = os.open(directory / LOCK_FILE, os.O_RDONLY)

    def pid(self) -> int | None:
        """Returns its id, None if it is not running, or 0 if it is in another PID namespace."""
        if self._descriptor is None:
            return None
        query = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
        kind, *_, pid = _FLOCK.unpack(fcntl.fcntl(self._descriptor, fcntl.F_GETLK, query))
        return None if kind == fcntl.F_UNLCK else max(0, int(pid))

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
