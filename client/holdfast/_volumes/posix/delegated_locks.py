"""File locks that stay in memory while their mount holds a delegation."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from threading import RLock

from holdfast._volumes.batcher import checked
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.posix.lease_holder import SubtreeLeaseHolder
from holdfast._volumes.posix.locks import LockSession
from holdfast._volumes.posix.subtree_lease import SubtreeLease
from holdfast._volumes.posix.values import AnyFile, FileRef, FileStat
from holdfast.errors import Expired, HoldfastError, NotFound
from holdfast_kvstore.namespace.locks import check_counts, check_lock, conflicts, replaced
from holdfast_kvstore.reasons import Reason
from holdfast_proto import handover_pb2 as handover
from holdfast_proto import namespace_pb2 as ns

_Table = dict[int, list[ns.FileLock]]
"""The locks of each inode that has any."""
_END = 2**64 - 1
_IN_MEMORY_MAX = 256
"""The most locks kept only in memory. All must be stored within seconds after a recall."""


class DelegatedLocks(LockSession):
    """A lock session that grants locks in memory while the mount holds a delegation.

    Another client's request for a lock recalls the delegation, and the mount then stores its locks
    in the cluster. If the delegation lapses before that, the locks are lost. A session exists in
    the cluster only while one is needed.

    Args:
        write, volume, path, lease_s, saved: As for `LockSession`.
        namespace: The volume's namespace.
        holder: The holder of the delegation.
        cached_stat: Returns a file's state if the cache has it under a subtree lease.
    """

    def __init__(
        self,
        write: Callable[[ns.WriteOperation], ns.OperationResult],
        volume: int,
        path: str,
        lease_s: float,
        namespace: Namespace,
        holder: SubtreeLeaseHolder,
        cached_stat: Callable[[AnyFile], FileStat | None],
        saved: handover.LockSession | None = None,
    ) -> None:
        self._namespace, self._holder, self._cached_stat = namespace, holder, cached_stat
        self._mutex = RLock()
        self._held: _Table = {}
        self._stored: _Table = {}
        """The locks as the cluster has them, whereas `_held` has the current ones."""
        self._files: dict[int, AnyFile] = {}
        """The files whose locks have changed in memory since they were stored."""
        self._lease: SubtreeLease | None = None
        """The delegation under which `_held` came to differ from `_stored`."""
        self._is_lost = self._was_used = False
        super().__init__(write, volume, path, lease_s, saved)

    @property
    def is_closed(self) -> bool:
        return self._closed.is_set()

    def session_id(self) -> bytes:
        return self._id

    def is_local(self, inode: int) -> bool:
        """Returns whether the delegation protects a file's locks. If so, the cluster need not check
        the lock session when the file is updated."""
        lease = self._holder.lease
        if lease is None or lease.locked is None or inode in lease.locked or not lease.left_s():
            return False
        is_continued = lease is self._lease or self._held == self._stored
        return is_continued and not (self._is_lost or self.is_closed)

    def store_all(self) -> None:
        with self._mutex, suppress(Expired):
            self._store({*self._held, *self._stored})

    def _start(self) -> None:
        """Does nothing, because the session is opened when the first lock must be stored."""

    def _save(self) -> handover.LockSession | None:
        with self._mutex:
            self.store_all()
            if self._is_lost or (saved := super()._save()) is None:
                return None
            for inode, locks in self._stored.items():
                saved.files.add(inode=inode, locks=locks)
            return saved

    def _restore(self, saved: handover.LockSession) -> None:
        self._held = {file.inode: list(file.locks) for file in saved.files}
        self._stored = self._held.copy()
        super()._restore(saved)

    def _lock(
        self, file: AnyFile, wanted: ns.FileLock
    ) -> tuple[ns.FileLock | None, FileStat | None]:
        check_lock(wanted)
        entry = self._cached_stat(file) if self._holder.valid(is_delegation=True) else None
        with self._mutex:
            if entry is not None and self.is_local(entry.inode) and self._has_room(entry.inode):
                held = self._held.get(entry.inode, [])
                conflict = next((each for each in held if conflicts(each, wanted)), None)
                if conflict is None and not wanted.test_only:
                    self._set(entry.inode, wanted)
                    self._files[entry.inode], self._lease = file, self._holder.lease
                return conflict, entry
            self._store([file.inode] if file.inode else list(self._files))
            self._use()
            conflict, entry = super()._lock(file, wanted)
            if conflict is None and not wanted.test_only:
                self._set(inode := entry.inode if entry else file.inode, wanted)
                self._note_stored(inode)
            return conflict, entry

    def _has_room(self, inode: int) -> bool:
        counts = (max(1, len(self._held.get(it, ()))) for it in {inode, *self._files})
        return sum(counts) < _IN_MEMORY_MAX

    def _unlock(self, inode: int, released: ns.FileLock) -> None:
        with self._mutex:
            if inode in self._files and self.is_local(inode):
                self._set(inode, released)
                self._lease = self._holder.lease
                return
            self._store([inode])
            if inode in self._stored:
                self._use()
                super()._unlock(inode, released)
                self._set(inode, released)
                self._note_stored(inode)

    def _fence(self, inode: int) -> bytes:
        with self._mutex:
            self._store([inode])
            self._use()
            return self._id

    def _end_if_idle(self) -> bool:
        with self._mutex:
            was_used, self._was_used = self._was_used, False
            if was_used or self._stored:
                return False
            with suppress(HoldfastError):
                self._set_lease(0)
            self._id = b""
            return True

    def _use(self) -> None:
        self._was_used = True
        if not self._id:
            self._open()

    def _set(self, inode: int, lock: ns.FileLock) -> None:
        held = replaced(self._held.get(inode, []), lock)
        check_counts(len(held), len(self._held) + (bool(held) and inode not in self._held))
        if held:
            self._held[inode] = held
        else:
            self._held.pop(inode, None)
            if inode not in self._stored:
                self._files.pop(inode, None)

    def _note_stored(self, inode: int) -> None:
        self._files.pop(inode, None)
        self._stored.pop(inode, None)
        if held := self._held.get(inode):
            self._stored[inode] = held

    def _store(self, inodes: Iterable[int]) -> None:
        """Stores the locks of these files in the cluster. Raises Expired if the locks are lost."""
        changed = [it for it in inodes if self._held.get(it) != self._stored.get(it)]
        if changed and not (self._is_lost or self.is_closed):
            try:
                self._use()
                with self._holder.direct():
                    self._send(changed)
                is_gained = any(inode in self._held for inode in changed)
                self._is_lost = is_gained and not (self._lease and self._lease.is_still_held())
            except HoldfastError:
                self._is_lost = True
        if self._is_lost or self.is_closed:
            raise Expired(
                "this client's file locks are lost, because it could not store them in time",
                reason=Reason.LOCKS_LOST,
            )

    def _send(self, inodes: list[int]) -> None:
        files = {it: self._files.get(it, FileRef(self._path, it)) for it in inodes}
        if missing := self._send_to(files):  # Their paths are gone, so retry by inode number.
            by_number = {it: files[it]._replace(by_number=True) for it in missing}
            if self._send_to(by_number):
                raise NotFound("a locked file cannot be found")
        for inode in inodes:
            self._note_stored(inode)

    def _send_to(self, files: dict[int, AnyFile]) -> set[int]:
        """Replaces the stored locks of files in one batch. Returns those that were not found."""
        changes: list[tuple[int, AnyFile, ns.FileLock]] = []
        for inode, file in files.items():
            for owner, is_flock in {(it.owner, it.is_flock) for it in self._stored.get(inode, [])}:
                release = ns.FileLock(end=_END, owner=owner, is_flock=is_flock)
                changes.append((inode, FileRef(self._path, inode), release))
            changes += [(inode, file, lock) for lock in self._held.get(inode, [])]
        outcomes = self._namespace.write_all([self._operation(*it[1:]) for it in changes])
        missing = set()
        for (inode, _, _), outcome in zip(changes, outcomes, strict=True):
            if isinstance(outcome, NotFound):
                missing.add(inode)
            elif checked(outcome).HasField("conflict"):
                raise Expired("another client has taken a lock")
        return missing
