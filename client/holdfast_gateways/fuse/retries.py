"""The system calls that the kernel repeats because a request got ESTALE.

The kernel then looks each component of the path up again, and tries once more. That corrects a
name which it has cached. The second try must not fail in the same way, however often other clients
replace the file, so its lookup pins the file that it finds.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from threading import Lock
from time import monotonic

from holdfast import FileStat, PinnedFile
from holdfast_gateways.fuse.tree import Node
from holdfast_native import FuseRequest

RETRY_S = 5.0
"""For how long a thread counts as repeating a call. The kernel does not say when one ends."""


@dataclass(slots=True)
class Retry:
    """The state of one thread."""

    sent_back_at_s: float
    is_open: bool
    """Whether it was the open itself that failed."""
    pinned: PinnedFile[FileStat] | None = None
    """What its last lookup found. The kernel does not keep that name, so this is never a result
    from an earlier system call."""
    since: int = 0
    """The tick at which that lookup began."""
    directories: set[int] = field(default_factory=set)
    """Those that its lookups found. The kernel does not keep their names either."""
    is_over: bool = False
    """Whether the call is known to have ended, so that lookups need not pin."""

    def unpin(self) -> None:
        """Closes the pinned file, if there is one."""
        if self.pinned is not None:
            self.pinned.close()
            self.pinned = None


class Retries:
    """Owns the pinned files, and closes each one that no open takes over.

    Each thread has one request at a time, so the lock only guards against `expire`.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._threads: dict[int, Retry] = {}

    def begin(self, request: FuseRequest, *, is_open: bool) -> None:
        """Notes that a request gets ESTALE."""
        with self._lock:
            if (previous := self.find(request)) is not None:
                previous.unpin()
            self._threads[request.pid] = Retry(monotonic(), is_open)

    def find(self, request: FuseRequest) -> Retry | None:
        """Returns the state of a request that may be part of a repeated call."""
        return self._threads.get(request.pid)

    def pin(self, request: FuseRequest, pinned: PinnedFile[FileStat] | None, since: int) -> None:
        """Keeps what a lookup found, in place of the result of the previous one."""
        with self._lock:
            if (retry := self.find(request)) is not None:
                retry.unpin()
                retry.pinned, retry.since = pinned, since
            elif pinned is not None:
                pinned.close()

    def pinning(self, request: FuseRequest, node: Node) -> Retry | None:
        """As `find`, if the call has just looked `node` up."""
        retry = self.find(request)
        pinned = retry.pinned if retry else None
        return retry if pinned and pinned.info.inode == node.entry.inode else None

    def take(self, request: FuseRequest, node: Node) -> tuple[PinnedFile[FileStat] | None, int]:
        """Hands over the file and the tick of the call's last lookup, if that found `node`."""
        with self._lock:
            if (retry := self.pinning(request, node)) is None:
                return None, 0
            pinned, retry.pinned = retry.pinned, None
            return pinned, retry.since

    def end(self, request: FuseRequest) -> None:
        """Notes that a call has opened its file."""
        with self._lock:
            if (retry := self.find(request)) is not None:
                retry.unpin()
                retry.is_open, retry.is_over = False, True
                retry.directories.clear()

    def expire(self) -> None:
        """Forgets old calls."""
        oldest_s = monotonic() - RETRY_S
        with self._lock:
            for thread, retry in list(self._threads.items()):
                if retry.sent_back_at_s < oldest_s:
                    self._threads.pop(thread).unpin()
