"""Tells the kernel what it must no longer answer from its caches."""

from __future__ import annotations

import contextlib
from threading import Condition, Thread

from holdfast_gateways.fuse.tree import Name, Node
from holdfast_native import FuseSession


class KernelCache:
    """Failures are ignored: they mean that the inode is forgotten, or the file system unmounted."""

    def __init__(self) -> None:
        self._session: FuseSession | None = None
        self._changed = Condition()
        self._names: dict[tuple[int, str], None] = {}
        """To be expired. There are no more of them than the kernel has cached."""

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
            self._changed.notify()

    def _expire_names(self, session: FuseSession) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._names)
                names, self._names = self._names, {}
            for parent, text in names:
                with contextlib.suppress(OSError):
                    session.invalidate_entry(parent, text.encode())
