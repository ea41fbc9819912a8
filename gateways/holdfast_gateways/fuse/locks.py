"""`flock` and `fcntl` locks, which the cluster keeps for a session of this mount."""

from __future__ import annotations

import errno
import fcntl
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from threading import Event, Lock, Thread
from typing import Literal

import structlog

from holdfast import EntryRef, FileLock, FileRef, FileStat, LockSession
from holdfast.errors import Expired, HoldfastError, OutcomeUnknown
from holdfast_gateways.fuse.files import Files
from holdfast_gateways.fuse.follower import Follower
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.open_file import OpenFile
from holdfast_gateways.fuse.protocol import DEFERRED, failure
from holdfast_gateways.fuse.tree import Node
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_native import FuseRequest
from holdfast_proto import handover_pb2 as pb

_LOG = structlog.get_logger("mount")
_END = 1 << 63
"""The offset after the last byte that the kernel can lock."""
_WAITERS_MAX = 1024
_MUTEXES = 256
_PAUSED_S = 60.0
_BACKOFF = Backoff(0.005, 0.25)
_SHARED_MEMORY = ("-shm", "lock.mdb", ".mdb-lock")
"""The ends of the names of files that SQLite and LMDB map as shared memory. FUSE does not report
memory maps, so only the name tells."""
_GUARD = FileLock("exclusive", 0, _END, _END + 2)
_READ_GUARD = FileLock("shared", 0, _END, _END + 1)
_GUARD_KEY = (0, False)
"""A mount holds a guard on a shared-memory file for as long as its programs hold any lock on it.
Mounts do not share pages, so the guard keeps the programs of other mounts out."""
Answer = Callable[[FuseRequest, str, Callable[[], object]], None]
"""Answers a request for the named operation with the outcome of a function."""


@dataclass(slots=True)
class _Holdings:
    """The locks that programs on this machine believe they hold on one file."""

    session: LockSession
    ranges: dict[tuple[int, bool], list[tuple[int, int]]] = field(default_factory=dict)
    """The locked ranges, by owner and by whether the lock is from `flock`."""
    handles: dict[tuple[int, bool], int] = field(default_factory=dict)
    """The handle through which each owner last locked, with the same keys as `ranges`."""
    is_returned: bool = False
    """Whether `_retire` has already released these locks in the cluster."""


@dataclass(slots=True)
class _Waiter:
    request: FuseRequest
    node: Node
    handle: int
    wanted: FileLock
    waits: bool
    wake: Event = field(default_factory=Event)
    is_interrupted: bool = False
    is_paused: bool = False


class Locks:
    """The file lock operations. As in NFS, a file's changes are committed before its locks change,
    and its cached data is revalidated when a lock is granted.

    If the lock session is lost, writes to its files and further locks on them fail with EIO, until
    the programs have released the locks that they believe they hold.
    """

    OPERATIONS = "getlk setlk flock"

    def __init__(
        self, mount: MountedVolume, files: Files, follower: Follower, lease_s: float, answer: Answer
    ) -> None:
        self._mount = mount
        self._files = files
        self._follower = follower
        self._lease_s = lease_s
        self._answer = answer
        self._lock = Lock()
        self._session_lock = Lock()
        self._mutexes = [Lock() for _ in range(_MUTEXES)]
        self._session: LockSession | None = None
        self._held: dict[Node, _Holdings] = {}
        self._waiters: dict[int, _Waiter] = {}
        self._is_paused = False
        self._refused = 0
        """The inode whose guard was last refused. SQLite retries, and is logged only once."""
        mount.resets.on_retired = self._retire

    # ------------------------------------------------------------------------ requests

    def getlk(
        self, _: FuseRequest, node: Node, owner: int, first: int, last: int, kind: int
    ) -> tuple[int, int, int, int]:
        wanted = FileLock(_mode(kind), owner, first, last + 1)
        held = self._ask(node, wanted, test_only=True)[1]
        if held is None:
            return first, last, fcntl.F_UNLCK, 0
        kind = fcntl.F_RDLCK if held.mode == "shared" else fcntl.F_WRLCK
        return held.start, min(held.end, _END) - 1, kind, held.pid

    def setlk(
        self,
        request: FuseRequest,
        node: Node,
        handle: int,
        owner: int,
        first: int,
        last: int,
        kind: int,
        pid: int,
        wait: bool,
    ) -> object:
        wanted = FileLock(_mode(kind), owner, first, last + 1, False, pid)
        return self._change(_Waiter(request, node, handle, wanted, wait), kind == fcntl.F_UNLCK)

    def flock(
        self,
        request: FuseRequest,
        node: Node,
        handle: int,
        owner: int,
        kind: int,
        pid: int,
        wait: bool,
    ) -> object:
        wanted = FileLock(_mode(kind), owner, 0, _END, True, pid)
        return self._change(_Waiter(request, node, handle, wanted, wait), kind == fcntl.F_UNLCK)

    def interrupt(self, request_id: int) -> None:
        """Ends a wait for a lock, because its program got a signal."""
        if (waiter := self._waiters.get(request_id)) is not None:
            waiter.is_interrupted = True
            waiter.wake.set()

    def release_process(self, node: Node, owner: int) -> None:
        """Releases the `fcntl` locks of a process that closes a descriptor of the file."""
        if node in self._held:
            self._unlock(node, FileLock("shared", owner, 0, _END))

    def release_handle(self, node: Node, handle: int) -> None:
        """Releases the locks of an open file description: from `flock`, or `F_OFD_SETLK`."""
        if (holdings := self._held.get(node)) is not None:
            for (owner, is_flock), used in list(holdings.handles.items()):
                if used == handle:
                    self._unlock(node, FileLock("shared", owner, 0, _END, is_flock), handle)

    def close(self) -> None:
        if self._session is not None:
            self._session.close()

    # ------------------------------------------------------------------------ handing over

    def pause(self) -> None:
        """Makes all lock requests wait until `resume`."""
        self._is_paused = True
        self._wake_all()

    def resume(self) -> None:
        self._is_paused = False
        self._wake_all()

    def is_paused(self) -> bool:
        return all(it.is_paused and not it.is_interrupted for it in list(self._waiters.values()))

    def save(self, state: pb.MountState) -> None:
        if self._session and (session := self._mount.posix.save_locks(self._session)) is not None:
            state.lock_session = session
        for node, held in self._held.items():
            is_lost = held.session is not self._session or not state.HasField("lock_session")
            saved = state.holdings.add(
                node=node.number, is_lost=is_lost, is_returned=held.is_returned
            )
            for key, ranges in held.ranges.items():
                owner = saved.owners.add(owner=key[0], is_flock=key[1], handle=held.handles[key])
                owner.starts[:], owner.ends[:] = zip(*ranges, strict=True)
        state.waiters.extend(map(_saved_waiter, self._waiters.values()))

    def restore(self, state: pb.MountState) -> None:
        """Takes over the locks of a predecessor. Its waiting requests arrive like new ones."""
        mount = self._mount
        restore = partial(mount.posix.restore_locks, path=mount.tree.prefix, lease_s=self._lease_s)
        if state.HasField("lock_session"):
            self._session = restore(state.lock_session)
        for saved in state.holdings:
            session = restore(None) if saved.is_lost or self._session is None else self._session
            if (node := mount.tree.nodes.get(saved.node)) and (file := self._files.find(node)):
                self._held[node] = held = _Holdings(session, is_returned=saved.is_returned)
                file.fence = session
                for it in saved.owners:
                    held.ranges[it.owner, it.is_flock] = list(zip(it.starts, it.ends, strict=True))
                    held.handles[it.owner, it.is_flock] = it.handle

    def _wake_all(self) -> None:
        for waiter in list(self._waiters.values()):
            waiter.wake.set()

    # ------------------------------------------------------------------------ acquiring

    def _change(self, waiter: _Waiter, is_unlock: bool) -> object:
        """Releases a lock, or acquires one in a new thread so that no serving thread waits."""
        request, wanted = waiter.request, waiter.wanted
        if is_unlock:
            self._unlock(waiter.node, wanted)
            return None
        if len(self._waiters) >= _WAITERS_MAX:
            raise failure(errno.ENOLCK)
        self._waiters[request.id] = waiter

        def serve() -> None:
            operation = "flock" if wanted.is_flock else "setlk"
            try:
                self._answer(request, operation, partial(self._acquire, waiter))
            finally:
                del self._waiters[request.id]

        Thread(target=serve, daemon=True).start()
        return DEFERRED

    def _acquire(self, waiter: _Waiter) -> None:
        node, wanted, pauses = waiter.node, waiter.wanted, _BACKOFF.pauses()
        file = self._file(node)
        file.commit()
        while True:
            waiter.wake.clear()
            if waiter.is_interrupted:
                raise failure(errno.EINTR)
            # Clear the waiter's flag before checking for a pause. In the other order, a waiter that
            # proceeds could still appear to be paused.
            waiter.is_paused = False
            if self._is_paused:
                waiter.is_paused = True
                waiter.wake.wait(_PAUSED_S)
                continue
            with self._mutex(node, wanted):
                is_first = _is_shared_memory(node) and self._take_guard(file, waiter)
                try:
                    session, conflict, entry = self._ask(node, wanted, test_only=False)
                    if conflict is None:
                        is_first |= self._record(file, session, wanted, waiter.handle)
                        break
                finally:
                    self._settle_guard(file)
            if not waiter.waits:
                raise failure(errno.EAGAIN)
            # Like Linux, release the old `flock` before waiting. Otherwise two owners that both
            # upgrade a shared lock would deadlock.
            if wanted.is_flock:
                self._unlock(node, wanted)
            waiter.wake.wait(next(pauses))
        try:
            self._revalidate(file, entry, is_first)
        except HoldfastError:
            self._unlock(node, wanted)
            raise
        self._wake(node)  # A downgrade may let other waiters proceed.

    def _take_guard(self, file: OpenFile, waiter: _Waiter) -> bool:
        """Takes a shared-memory file's guard. Returns whether the mount had no lock on the file."""
        guard = _GUARD if self._files.is_writer(waiter.handle) else _READ_GUARD
        holdings = self._held.get(file.node)
        if holdings and any(end >= guard.end for _, end in holdings.ranges.get(_GUARD_KEY, ())):
            return False
        session, conflict, _ = self._ask(file.node, guard, test_only=False)
        if conflict is None:
            return self._record(file, session, guard, 0)
        if self._refused != file.node.number:
            self._refused = file.node.number
            _LOG.warning(
                "a database with shared memory is in use in another mount: use it from one mount "
                "at a time, or give SQLite `PRAGMA journal_mode=DELETE`",
                path=file.node.entry.path,
            )
        raise failure(errno.ENOLCK if waiter.waits else errno.EAGAIN)

    def _settle_guard(self, file: OpenFile) -> None:
        """Extends a guard to SQLite's log, and releases it once it is the file's only lock."""
        holdings = self._held.get(file.node)
        if holdings is None or _GUARD_KEY not in holdings.ranges:
            return
        if is_last := len(holdings.ranges) == 1:
            self._files.commit_all()  # SQLite closes its log only after the shared memory.
            self._release(file, holdings, _GUARD)
        directory, text = file.node.last_name or (file.node, "")
        log = self._mount.tree.child((directory, text.removesuffix("-shm") + "-wal"))
        if log is not None and log not in self._held and (opened := self._files.find(log)):
            opened.fence = None if is_last else holdings.session

    def _mutex(self, node: Node, lock: FileLock) -> Lock:
        """Returns the mutex that keeps an owner's lock changes in order, here and in the cluster.

        Changes overlap when threads share an owner, and when the kernel reuses the owner id of an
        open file description whose release is still in progress. All owners share a guard.
        """
        return self._mutexes[hash((node, 0 if _is_shared_memory(node) else lock.owner)) % _MUTEXES]

    def _record(self, file: OpenFile, session: LockSession, lock: FileLock, handle: int) -> bool:
        """Records a granted lock. Returns whether the mount had no other lock on the file."""
        with self._lock:
            is_first = file.node not in self._held
            holdings = self._held.setdefault(file.node, _Holdings(session))
            key = lock.owner, lock.is_flock
            others = _without(holdings.ranges.get(key, []), lock)
            holdings.ranges[key] = [*others, (lock.start, lock.end)]
            holdings.handles[key] = handle
            file.fence = holdings.session
        return is_first

    def _revalidate(self, file: OpenFile, entry: FileStat | None, is_first: bool) -> None:
        node = file.node
        if is_first:  # Programs may use this lock to guard other files too.
            self._follower.catch_up(set(self._files.open_files()) - {file})
            self._mount.doubt_attributes(self._files.open_nodes())
        if entry is not None and entry.etag != node.etag:
            file.refresh()
        self._files.drop_outdated_pages(file)

    def _ask(
        self, node: Node, wanted: FileLock, *, test_only: bool
    ) -> tuple[LockSession, FileLock | None, FileStat | None]:
        """Requests a lock. Returns the session, any conflicting lock, and the file's attributes,
        which are None for a deleted file."""
        for _ in range(2):
            holdings = self._held.get(node)
            session = holdings.session if holdings else self._open_session()

            def lock(
                file: FileRef | EntryRef, session: LockSession = session
            ) -> tuple[FileLock | None, FileStat | None]:
                return session.lock(file, wanted, test_only=test_only)

            try:
                try:
                    return session, *self._mount.calls.on_open(lock, node)
                except OSError:  # The file has no name left, so address it by its inode.
                    if node.is_retired:
                        raise
                    return session, *lock(FileRef(self._mount.tree.prefix, node.entry.inode))
            except Expired:
                self._note_lost(session)
                if holdings:
                    break
            except OutcomeUnknown:
                self._note_lost(session)  # The session may hold a lock that nobody would release.
                raise
        raise failure(errno.EIO)

    def _open_session(self) -> LockSession:
        with self._session_lock:
            if self._session is None:
                mount = self._mount
                self._session = mount.posix.lock_session(mount.tree.prefix, self._lease_s)
            return self._session

    def _note_lost(self, session: LockSession) -> None:
        with self._session_lock:
            if self._session is not session:
                return
            self._session = None
        _LOG.error("the file locks of this mount are lost, because it was cut off or paused")
        session.close()

    # ------------------------------------------------------------------------ releasing

    def _unlock(self, node: Node, released: FileLock, handle: int | None = None) -> None:
        """Releases locks. If `handle` is given, they are released only if their owner last locked
        the file through that handle."""
        holdings, key = self._held.get(node), (released.owner, released.is_flock)
        if holdings is None or key not in holdings.ranges:
            return
        file = self._file(node)
        file.commit()
        if (0, _END) in holdings.ranges.get(key, ()):  # A lock file guards other files.
            self._files.commit_of_caller()
        with self._mutex(node, released):
            holdings = self._held.get(node)
            if holdings and key in holdings.handles and handle in (None, holdings.handles[key]):
                self._release(file, holdings, released)
                self._settle_guard(file)
        self._wake(node)

    def _release(self, file: OpenFile, holdings: _Holdings, released: FileLock) -> None:
        node, key = file.node, (released.owner, released.is_flock)
        if not holdings.is_returned:
            self._return(node, holdings, released)
        with self._lock:
            if rest := _without(holdings.ranges.pop(key, []), released):
                holdings.ranges[key] = rest
            else:
                holdings.handles.pop(key, None)
            if not holdings.ranges and self._held.get(node) is holdings:
                del self._held[node]
                file.fence = None

    def _return(self, node: Node, holdings: _Holdings, released: FileLock) -> None:
        try:
            holdings.session.unlock(node.entry.inode, released)
        except HoldfastError:  # The only other way to release the lock is to end the session.
            self._note_lost(holdings.session)

    def _retire(self, node: Node) -> None:
        """Releases the locks of a node that `Tree.retire` has made stale. A restored file can have
        the same inode number, and must not inherit the locks."""
        if (holdings := self._held.get(node)) is not None:
            holdings.is_returned = True
            for owner, is_flock in list(holdings.ranges):
                self._return(node, holdings, FileLock("shared", owner, is_flock=is_flock))

    def _wake(self, node: Node) -> None:
        for waiter in list(self._waiters.values()):
            if waiter.node is node:
                waiter.wake.set()

    def _file(self, node: Node) -> OpenFile:
        file = self._files.find(node)
        assert file is not None, "the kernel locks only open files"
        return file


def _saved_waiter(waiter: _Waiter) -> pb.Waiter:
    request, wanted = waiter.request, waiter.wanted
    return pb.Waiter(
        request=request.id,
        uid=request.uid,
        gid=request.gid,
        thread=request.pid,
        node=waiter.node.number,
        handle=waiter.handle,
        owner=wanted.owner,
        start=wanted.start,
        end=wanted.end,
        pid=wanted.pid,
        is_exclusive=wanted.mode == "exclusive",
        is_flock=wanted.is_flock,
        waits=waiter.waits,
    )


def _is_shared_memory(node: Node) -> bool:
    return node.entry.path.endswith(_SHARED_MEMORY)


def _mode(kind: int) -> Literal["shared", "exclusive"]:
    return "exclusive" if kind == fcntl.F_WRLCK else "shared"


def _without(ranges: list[tuple[int, int]], lock: FileLock) -> list[tuple[int, int]]:
    parts = [
        part
        for start, end in ranges
        for part in ((start, min(end, lock.start)), (max(start, lock.end), end))
    ]
    return [(start, end) for start, end in parts if start < end]
