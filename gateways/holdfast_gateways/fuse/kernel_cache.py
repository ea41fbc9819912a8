"""Decides which names the kernel may cache, and invalidates them.

While the mount holds a subtree lease, it grants names: it lets the kernel cache them for an hour.
The kernel can use those names only while it also has the directory's attributes. It keeps those for
at most a second, and never beyond the end of the lease.

When the kernel asks for the attributes again, the mount first expires the directory's names if
another client may have changed the subtree. So an idle mount does not need to keep its lease.
"""

from __future__ import annotations

import errno
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from threading import Lock
from time import monotonic, sleep

from holdfast import CachedPosix
from holdfast_gateways.fuse.protocol import ROOT, failure
from holdfast_gateways.fuse.tree import Name, Node, Tree
from holdfast_native import FuseSession

ATTRIBUTES_S = 1.0
"""How long the kernel caches absent names, and the attributes of directories and open files."""
LASTING_S = 3600.0
"""How long the kernel keeps entries that the mount expires explicitly, or that cannot change."""
_REPLY_S = 0.02
"""The margin for a reply to reach the kernel, which starts its cache timeouts only then."""
_EXPIRY_S = 5.0
"""The longest wait for the kernel to expire names. The wait is limited because the kernel needs the
directory's lock for that, and the calling program may hold the lock."""
_RETRY_S = 120.0
"""The longest wait of a thread whose first wait has failed. It walks the path again and so holds no
lock, but each other program that takes the lock delays the expiry by `_EXPIRY_S`."""
_UNEXPIRED_S = 0.2
"""How long a kernel that cannot expire names may cache a directory's name. With such a kernel, the
mount waits this long before it gives up a recalled subtree lease."""
_DROP_S = 0.2
"""How long a lookup waits for the kernel to free the old name of a moved directory."""
_THREADS = 16
_Names = tuple[int, list[str]]
"""The number of a directory, and names in it."""


@dataclass(slots=True)
class _Grant:
    """The period in which the kernel was allowed to cache names of one directory."""

    first_s: float
    last_s: float
    walkable_until_s: float
    """The time until which the kernel caches the directory's attributes."""
    expiry: Future[None] | None = None
    refused_threads: set[int] = field(default_factory=set)
    """The threads that got ESTALE while they waited for `expiry`."""


class KernelCache:
    """Manages the kernel's caches. Notifications fail harmlessly if the inode or mount is gone."""

    def __init__(self, tree: Tree, posix: CachedPosix) -> None:
        self._session: FuseSession | None = None
        self._can_expire = False
        """Whether the kernel can mark a name as expired. Older kernels can only drop a name, which
        is unsafe if it is a process's working directory."""
        self._tree = tree
        self._posix = posix
        self._lock = Lock()
        self._growth_lock = Lock()
        """Keeps `grow` from storing a byte that a program can already have changed."""
        self._grants: dict[Node, _Grant] = {}
        self._absent: deque[tuple[float, int, str]] = deque()
        """The names that the kernel may have cached as absent, each with the time of the reply."""
        self._again: deque[tuple[float, _Names]] = deque()
        """Names to expire a second time, each with its due time. The first expiry has no effect if
        it reaches the kernel before a reply that grants the name."""
        self._expirers = ThreadPoolExecutor(_THREADS, "holdfast-expiry")

    def start(self, session: FuseSession) -> None:
        self._session = session
        with suppress(OSError):
            session.expire_entry(ROOT, b"any")
            self._can_expire = True

    def trusted_since_s(self) -> float:
        """Returns the time since which the mount's cached information is known to be current."""
        return max(self._posix.quiet_since_s(), self._tree.doubted_at_s)

    # ------------------------------------------------------------------------ granting

    def grant(self, directory: Node, since_s: float) -> bool:
        """Returns whether the kernel may cache a directory's names that were read at `since_s`."""
        with self._lock:
            trusted_since_s, grant = self.trusted_since_s(), self._grants.get(directory)
            if since_s <= trusted_since_s:
                return False
            left_s, now_s = self._posix.lease_left_s(), monotonic()
            if grant is None:
                if left_s < ATTRIBUTES_S + _REPLY_S:
                    return False
                self._grants[directory] = _Grant(since_s, now_s, now_s + ATTRIBUTES_S)
                return True
            if not left_s or grant.expiry is not None or grant.first_s <= trusted_since_s:
                return False
            grant.last_s = now_s
            return True

    def grant_absent(self, name: Name, since_s: float) -> float:
        """Returns for how long the kernel may cache that a name does not exist."""
        with self._lock:
            now_s = monotonic()
            while self._absent and self._absent[0][0] < now_s - 2 * ATTRIBUTES_S:
                self._absent.popleft()
            valid_s = min(ATTRIBUTES_S, self._posix.lease_left_s() - _REPLY_S)
            if valid_s <= 0 or since_s <= self.trusted_since_s():
                return 0.0
            self._absent.append((now_s, name[0].number, name[1]))
            return valid_s

    def limit_walks(self, directory: Node, valid_s: float) -> float:
        """Returns how long the kernel may cache a directory's attributes: at most `valid_s`."""
        with self._lock:
            if (grant := self._grants.get(directory)) is None:
                return valid_s
            if grant.expiry is not None or grant.first_s <= self.trusted_since_s():
                return 0.0
            valid_s = max(0.0, min(valid_s, self._posix.lease_left_s() - _REPLY_S))
            grant.walkable_until_s = max(grant.walkable_until_s, monotonic() + valid_s)
            return valid_s

    def limit_directory_name(self, granted_s: float) -> float:
        """Returns how long the kernel may cache the name of a directory: at most `granted_s`."""
        if self._can_expire:
            return granted_s
        return max(0.0, min(_UNEXPIRED_S, self._posix.lease_left_s() - _REPLY_S))

    def may_be_outdated(self, directory: Node, since_s: float) -> bool:
        """Returns whether the kernel could use a directory's outdated names after `since_s`."""
        if (grant := self._grants.get(directory)) is None:
            return False
        return grant.walkable_until_s > since_s and grant.first_s <= self.trusted_since_s()

    def note_move(self, old: Node, name: Name, since_s: float) -> None:
        """Handles a rename from the directory `old` to `name`.

        The kernel carries the old name's cache timeout over to the new name. So the new name is
        expired, unless the kernel may cache names in both directories.
        """
        grant = self._grants.get(old)
        is_trusted = grant is not None and grant.first_s > self.trusted_since_s()
        moved = self._tree.child(name)
        if not (is_trusted and self.grant(name[0], since_s)) and moved and self._expires(moved):
            self.expire_name(name)

    def doubt_inherited(self) -> None:
        """Marks all names in the tree as outdated, because a predecessor granted them."""
        for node in self._tree.nodes.values():
            if node.children:
                self._grants[node] = _Grant(-inf, -inf, -inf)

    def forget(self, directory: Node) -> None:
        self._grants.pop(directory, None)

    # ------------------------------------------------------------------------ expiring

    def check_names(self, directory: Node, thread: int) -> None:
        """Expires the kernel's cached names in a directory if they may be outdated, and waits.

        If that takes too long, ESTALE makes the kernel walk the path again without its cache. It
        does so only once, and reports a second ESTALE to the program.
        """
        grant = self._grants.get(directory)
        if grant is None or grant.first_s > self.trusted_since_s():
            return
        self._posix.request_lease()
        if grant.first_s <= self.trusted_since_s():
            with self._lock:
                expiry = self._expire(directory, grant)
            if wait([expiry], _RETRY_S if thread in grant.refused_threads else _EXPIRY_S).not_done:
                if thread:  # All threads outside this PID namespace have the number 0.
                    grant.refused_threads.add(thread)
                raise failure(errno.ESTALE)

    def expire_walkable(self, *, is_waiting: bool) -> None:
        """Expires the cached names that the kernel can use without sending the mount any request.

        The mount must already have stopped granting names. With `is_waiting`, this blocks until the
        names are expired, or until the kernel has to ask the mount again anyway.
        """
        with self._lock:
            recent_s = monotonic() - _REPLY_S
            grants = {
                it: of for it, of in self._grants.copy().items() if of.walkable_until_s > recent_s
            }
            absent, self._absent = self._absent, deque()
        absent_at_s = absent[-1][0] if absent else 0.0
        last_s = max([absent_at_s, *(grant.last_s for grant in grants.values())])
        sleep(max(0.0, last_s + _REPLY_S + _UNEXPIRED_S * (not self._can_expire) - monotonic()))
        with self._lock:
            expiries = [self._expire(*each) for each in grants.items()]
        if absent:
            expiries.append(self._expirers.submit(self._send, [(it[1], [it[2]]) for it in absent]))
        if is_waiting:
            wait(expiries, ATTRIBUTES_S + _REPLY_S)

    def expire_name(self, name: Name) -> None:
        """Expires a name in the background, so that the kernel looks it up again."""
        names = name[0].number, [name[1]]
        self._expirers.submit(self._send, [names])
        self._again.append((monotonic() + ATTRIBUTES_S, names))

    def drop_moved(self, name: Name) -> None:
        """Makes the kernel drop the old name of a directory that another client has moved.

        Otherwise the kernel would try to move its cached entry to the new parent. It cannot do that
        while it is executing a rename, and that rename would fail with ESTALE.
        """

        def drop(session: FuseSession) -> None:
            with suppress(OSError):
                session.invalidate_entry(name[0].number, name[1].encode())

        if self._session is not None:  # Use a thread: the caller may hold the directory's lock.
            wait([self._expirers.submit(drop, self._session)], _DROP_S)

    def repeat_expiries(self) -> None:
        """Sends the second expiries that are due. Call it regularly."""
        due = []
        while self._again and self._again[0][0] < monotonic():
            due.append(self._again.popleft()[1])
        if due:
            self._expirers.submit(self._send, due)

    def _expire(self, directory: Node, grant: _Grant) -> Future[None]:
        def expire() -> None:
            with self._tree.lock:
                children = (directory.children or {}).items()
                names = directory.number, [text for text, it in children if self._expires(it)]
            if monotonic() - grant.last_s < ATTRIBUTES_S:
                self._again.append((monotonic() + ATTRIBUTES_S, names))
            self._send([names])
            self.forget(directory)

        grant.expiry = grant.expiry or self._expirers.submit(expire)
        return grant.expiry

    def _expires(self, node: Node) -> bool:
        return self._can_expire or not node.entry.is_dir

    def _send(self, names: list[_Names]) -> None:
        if (session := self._session) is None:
            return
        send = session.expire_entry if self._can_expire else session.invalidate_entry
        for directory, texts in names:
            for text in texts:
                with suppress(OSError):
                    send(directory, text.encode())

    # ------------------------------------------------------------------------ inodes

    def drop_attributes(self, node: Node) -> None:
        """Invalidates the kernel's cached attributes of an inode. It never blocks."""
        self._drop(node, data=False)

    def drop_pages(self, node: Node) -> None:
        """Drops an inode's cached pages. It waits for the inode's I/O, so never call it in a read,
        a write or a setattr, during which the kernel holds back the writing of pages."""
        self._drop(node, data=True)

    def drop_outdated_pages(self, node: Node) -> None:
        """Calls `drop_pages` if the content has changed without passing through the page cache."""
        if node.cached_generation != (generation := node.generation):
            self.drop_pages(node)
            node.cached_generation = generation

    def grow(self, node: Node, size: int, last_byte: bytes) -> None:
        """Drops outdated pages, and only then gives the kernel a larger size.

        A reply cannot do that: the kernel applies its size first, and until it has dropped the
        pages, another thread reads the zeros that pad the old last page.
        """
        generation = node.generation
        self.drop_pages(node)
        with self._growth_lock:
            if self._session is not None and size > node.kernel_size:
                with suppress(OSError):
                    self._session.store(node.number, size - 1, last_byte)
                node.kernel_size = size
        self.drop_pages(node)  # A write may have changed that byte meanwhile.
        node.cached_generation = generation

    def drop_pages_for_reply(self, node: Node, size: int, thread: int) -> None:
        """Prepares the reply to a getattr of an open file whose cached pages are outdated.

        If the size is unchanged, this drops the pages. If it has changed, this drops nothing,
        because the new size makes the kernel drop them itself. An explicit drop would make the
        kernel ignore the reply, and seek or read with the old size.

        The caller must make a reply with a new size uncacheable. Other readers then also send a
        getattr, and wait in this method until the first reply has reached the kernel.
        """
        with self._lock:
            if size != node.kernel_size:
                node.kernel_size, node.resized = size, (thread, monotonic())
                return
        if thread != node.resized[0]:
            sleep(max(0.0, node.resized[1] + _REPLY_S - monotonic()))
        self.drop_outdated_pages(node)

    def _drop(self, node: Node, *, data: bool) -> None:
        if self._session is not None:
            with suppress(OSError):
                self._session.invalidate_inode(node.number, data)
