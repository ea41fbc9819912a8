"""Advisory file locks that hold across clients."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from threading import Event, Thread
from typing import Literal, NamedTuple

from holdfast._closing import Closing
from holdfast._volumes.posix.values import AnyFile, FileRef, FileStat, address, stat_of
from holdfast.errors import HoldfastError, OutcomeUnknown
from holdfast_proto import handover_pb2 as handover
from holdfast_proto import namespace_pb2 as ns

_LOG = logging.getLogger("holdfast")
_Kind = ns.WriteOperation
_MODES = {"shared": ns.FileLock.SHARED, "exclusive": ns.FileLock.EXCLUSIVE}
_RENEWALS_PER_LEASE = 5


class FileLock(NamedTuple):
    """A lock on the bytes from `start` up to `end`."""

    mode: Literal["shared", "exclusive"]
    owner: int = 0
    """Identifies the owner within the session. One owner's locks replace each other."""
    start: int = 0
    end: int = 2**64 - 1
    is_flock: bool = False
    """As on Linux, `flock` and `fcntl` locks do not conflict with each other."""
    pid: int = 0
    """The process id, which is reported to conflicting requests of the same session."""


class LockSession(Closing):
    """Holds one client's locks in a volume, and keeps their session alive until it is closed.

    If the session expires and another client needs one of the locks, all of them are lost. Every
    call, and every update that names the session, then raises Expired whose `details["reason"]` is
    "locks_lost". A shared lock needs the action `read`, and an exclusive one `write` too.
    """

    def __init__(
        self,
        write: Callable[[_Kind], ns.OperationResult],
        volume: int,
        path: str,
        lease_s: float,
        saved: handover.LockSession | None = None,
    ) -> None:
        self._write = write
        self._volume = volume
        self._path = path
        self._lease_ms = int(lease_s * 1000)
        self._id = b""
        self._closed = Event()
        if saved is None:
            self._start()
        else:
            self._restore(saved)

    def lock(
        self, file: AnyFile, lock: FileLock, *, test_only: bool = False
    ) -> tuple[FileLock | None, FileStat | None]:
        """Tries to take a lock. Returns the conflicting lock or None, and the file's state.

        The state is None for a deleted file. After OutcomeUnknown, the same call can be repeated.
        """
        wanted = _stored(lock)
        wanted.mode, wanted.test_only = _MODES[lock.mode], test_only
        held, entry = self._lock(file, wanted)
        if held is None:
            return None, entry
        mode: Literal["shared", "exclusive"] = (
            "shared" if held.mode == ns.FileLock.SHARED else "exclusive"
        )
        return FileLock(mode, 0, held.start, held.end, held.is_flock, held.pid), entry

    def unlock(self, inode: int, lock: FileLock) -> None:
        """Releases what the lock's owner holds in its range, also if the file is gone."""
        self._unlock(inode, _stored(lock))

    def close(self) -> None:
        """Releases all locks. If the cluster does not respond, they expire with the session."""
        if not self._closed.is_set():
            self._closed.set()
            with suppress(HoldfastError):
                if self._id:
                    self._set_lease(0)

    def _start(self) -> None:
        self._open()

    def _open(self) -> None:
        opening = _Kind(kind=_Kind.OPEN_SESSION, volume=self._volume, path=self._path)
        opening.lease_ms = self._lease_ms
        self._keep(self._write(opening).session)

    def _keep(self, session: bytes) -> None:
        self._id = session
        Thread(target=self._renew, name="holdfast-locks", daemon=True).start()

    def _save(self) -> handover.LockSession | None:
        """Returns the state for a handover, or None if the locks are known to be lost."""
        if self._closed.is_set():
            return None
        return handover.LockSession(id=self._id, lease_ms=self._lease_ms)

    def _restore(self, saved: handover.LockSession) -> None:
        if saved.id:
            # Keep the granted duration, which sets the renewal interval.
            self._lease_ms = saved.lease_ms
            self._keep(saved.id)

    def _lock(
        self, file: AnyFile, wanted: ns.FileLock
    ) -> tuple[ns.FileLock | None, FileStat | None]:
        result = self._write(self._operation(file, wanted))
        conflict = result.conflict if result.HasField("conflict") else None
        return conflict, stat_of(result.entry) if result.HasField("entry") else None

    def _unlock(self, inode: int, released: ns.FileLock) -> None:
        self._write(self._operation(FileRef(self._path, inode), released))

    def _fence(self, inode: int) -> bytes:
        """Returns the session id to send with an update, which fails if the locks are lost."""
        return self._id

    def _operation(self, file: AnyFile, lock: ns.FileLock) -> ns.WriteOperation:
        operation = _Kind(kind=_Kind.LOCK, volume=self._volume, session=self._id, lock=lock)
        address(operation, file)
        return operation

    def _set_lease(self, lease_ms: int) -> None:
        self._write(
            _Kind(
                kind=_Kind.RENEW_SESSION, volume=self._volume, session=self._id, lease_ms=lease_ms
            )
        )

    def _renew(self) -> None:
        while not self._closed.wait(self._lease_ms / 1000 / _RENEWALS_PER_LEASE):
            try:
                if self._end_if_idle():
                    return
                self._set_lease(self._lease_ms)
            except HoldfastError as error:
                if not self._closed.is_set():
                    _LOG.warning("failed to renew the lease of file locks: %s", error)
                if not error.retryable and not isinstance(error, OutcomeUnknown):
                    return

    def _end_if_idle(self) -> bool:
        """Returns whether the session was ended for being idle. Only a subclass ever does that."""
        return False


def _stored(lock: FileLock) -> ns.FileLock:
    """Converts a lock to a message without a mode. Sent as it is, it releases the lock."""
    return ns.FileLock(
        start=lock.start, end=lock.end, owner=lock.owner, pid=lock.pid, is_flock=lock.is_flock
    )
