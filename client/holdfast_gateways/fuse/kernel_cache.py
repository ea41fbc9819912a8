"""Tells the kernel what it must no longer answer from its caches."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable
from threading import Condition, Thread
from time import monotonic

from holdfast_gateways.fuse.tree import Name, Node
from holdfast_native import FuseSession

_ABSENT_S = 1.0
"""How long the kernel keeps that a name is absent. A recall waits this long if it cannot get the
directory's lock, which a request may hold that waits for another mount's lease."""
_REPLY_S = 0.05
"""The kernel counts from when it gets the reply."""


class KernelCache:
    """Failures are ignored: they mean that the inode is forgotten, or the file system unmounted."""

    def __init__(self) -> None:
        self._session: FuseSession | None = None
        self._changed = Condition()
        self._names: dict[tuple[int, str], None] = {}
        """To be expired. There are no more of them than the kernel has cached."""
        self._is_expiring = False
        self._absent: deque[tuple[float, int, str]] = deque()
        """The names that the kernel may take to be absent, each until when at the latest."""

    def start(self, session: FuseSession) -> None:
        """Starts to send notifications."""
        self._session = session
        Thread(target=self._expire_names, args=(session,), name="expiry", daemon=True).start()

    def drop_attributes(self, node: Node) -> None:
        """Never blocks."""
        self._drop(node, data=False)

    def drop_pages(self, node: Node) -> None:
        """Waits for the file's reads and writes, so it must not be called while serving one."""
        self._drop(node, data=True)

    def _drop(self, node: Node, *, data: bool) -> None:
        if self._session is not None:
            with contextlib.suppress(OSError):
                self._session.invalidate_inode(node.number, data)

    def expire(self, name: Name) -> None:
        """Has the kernel look a name up again, soon.

        A thread of its own does it, because it needs the directory's lock in the kernel, which a
        request that is being served may hold.
        """
        if name.parent and name.parent.node:
            self.expire_in(name.parent.node, name.text)

    def expire_in(self, directory: Node, text: str) -> None:
        """As `expire`."""
        with self._changed:
            self._names[directory.number, text] = None
            self._changed.notify_all()

    def keep_absent(self, directory: Node, text: str, lease_left_s: Callable[[], float]) -> float:
        """Returns for how long the kernel may keep that a name is absent."""
        with self._changed:
            now_s = monotonic()
            while self._absent and self._absent[0][0] < now_s:
                self._absent.popleft()
            if (valid_s := min(_ABSENT_S, lease_left_s() - _REPLY_S)) <= 0:
                return 0.0
            self._absent.append((now_s + _ABSENT_S + _REPLY_S, directory.number, text))
            return valid_s

    def expire_absent_names(self) -> None:
        """Returns once the kernel takes no name to be absent. The lease must have ended."""
        with self._changed:
            now_s, absent, self._absent = monotonic(), self._absent, deque()
            # Also those that are overdue: a pause of this process may have held their reply up.
            self._names |= {(parent, text): None for _, parent, text in absent}
            self._changed.notify_all()
            left_s = absent[-1][0] - now_s if absent else 0.0
            self._changed.wait_for(lambda: not (self._names or self._is_expiring), left_s)

    def _expire_names(self, session: FuseSession) -> None:
        while True:
            with self._changed:
                self._is_expiring = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._names)
                names, self._names, self._is_expiring = self._names, {}, True
            for parent, text in names:
                with contextlib.suppress(OSError):
                    session.invalidate_entry(parent, text.encode())
