"""POSIX calls that are answered from memory while a subtree lease is held."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from math import inf
from typing import TypeVar

from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.posix import editing
from holdfast._volumes.posix.cache import Cache
from holdfast._volumes.posix.cached_reads import CachedReads
from holdfast._volumes.posix.cached_rows import MissError, UncachedError
from holdfast._volumes.posix.deferring import Deferring
from holdfast._volumes.posix.delegated_locks import DelegatedLocks
from holdfast._volumes.posix.editing import ON_INODES
from holdfast._volumes.posix.journal import Journal
from holdfast._volumes.posix.lease_holder import CacheUser, SubtreeLeaseHolder
from holdfast._volumes.posix.locks import LockSession
from holdfast._volumes.posix.posix import Posix
from holdfast._volumes.posix.values import (
    AnyFile,
    AnyName,
    FileRef,
    FileStat,
    FileWrite,
    stat_of,
)
from holdfast._volumes.slice_leases import now_s
from holdfast.errors import HoldfastError, OutcomeUnknown
from holdfast_kvstore.errors import from_wire, to_wire
from holdfast_kvstore.namespace.tree import DIRECTORY
from holdfast_kvstore.objects.names import encode_literal
from holdfast_proto import handover_pb2 as handover
from holdfast_proto import namespace_pb2 as ns

T = TypeVar("T")
_Kind = ns.WriteOperation
_IS_UNDEFERRED: ContextVar[bool] = ContextVar("is_undeferred", default=False)
_PRECONDITION: ContextVar[Callable[[], None] | None] = ContextVar("precondition", default=None)


class CachedPosix(Posix):
    """The calls of `Posix` for one subtree, with a cache that subtree leases keep coherent.

    Every call gives the result that it would give without the cache. With `write_back`, a change
    may return before it is durable: others still see it at once, and `flush` waits for it. Call
    `close` at the end.

    Args:
        posix: The uncached calls of the volume.
        prefix: The subtree: empty, or a directory's path with its final "/". All calls stay in it.
        user: Is notified when subtree leases begin and end.
        write_back: Whether to ask for delegations, and defer changes and locks under them.
        memory_bytes: The memory limit, split equally among metadata, small files and deferred data.
    """

    def __init__(
        self,
        posix: Posix,
        prefix: str,
        user: CacheUser,
        *,
        write_back: bool,
        memory_bytes: int = 288 << 20,
    ) -> None:
        super().__init__(posix._reader, posix._writer)
        self._write_back = write_back
        cache = Cache(ns.VolumeRecord(name=self._writer.volume.name), prefix, memory_bytes // 3)
        self._holder = SubtreeLeaseHolder(self._reader, self._writer, cache, self.origin, user)
        self._holder.is_closed = bool(self._writer.volume.snapshot)
        self._changed = self._holder.changed
        self._reads = CachedReads(self._reader, self._writer, self._holder)
        self._timeout_s = self._namespace.session.timeouts.metadata_s
        self._locks: DelegatedLocks | None = None
        self._deferring = Deferring(self._reader, self._holder, self._reads, user, self._timeout_s)

    def lease_left_s(self) -> float:
        """Returns the seconds for which the subtree lease stays valid, or 0 without one."""
        lease = self._holder.lease
        return lease.left_s() if lease else 0.0

    def quiet_since_s(self) -> float:
        """Returns the `time.monotonic()` since which nobody else has changed the subtree.

        It is infinite while no subtree lease is held. If nothing changed between two leases, it has
        the same value under both. A lease that is being released still counts as held.
        """
        lease = self._holder.lease
        return self._holder.quiet_since_s if lease and lease.is_held else inf

    def is_unlimited(self) -> bool:
        """Returns whether a subtree lease is held, and no quota applied when it was granted."""
        lease = self._holder.lease
        return lease is not None and lease.is_unlimited and lease.is_held

    def request_lease(self) -> None:
        """Requests a subtree lease now, unless one is held or was recently recalled."""
        self._holder.valid(is_urgent=True)

    def quiet_position(self) -> int:
        """Returns a position of the change log up to which nobody else has changed the subtree
        since the last call of `lease_begins`."""
        return self._holder.position()

    def count_calls(self) -> int:
        """Returns how many calls have not been answered from memory."""
        return self._holder.direct_calls

    def deferred_usage(self) -> tuple[int, int]:
        """Returns the most bytes that uncommitted changes can add, and the number of changes."""
        with self._changed:
            lease = self._holder.lease
            return (lease.journal.growth_bytes(), len(lease.journal)) if lease else (0, 0)

    def flush(self) -> None:
        """Returns once all changes are durable, or raises why they are not."""
        loss = self._holder.loss
        with self._holder.direct():
            if (error := self._holder.loss) is not None and error is not loss:
                raise from_wire(*to_wire(error))

    @contextmanager
    def provided(self, check: Callable[[], None]) -> Iterator[None]:
        """Sets a precondition for the changes in this context. `check` raises to prevent them.

        `check` runs now, and again after each wait for the journal, because deferred changes may
        have been lost during the wait.
        """
        check()
        token = _PRECONDITION.set(check)
        try:
            yield
        finally:
            _PRECONDITION.reset(token)

    @contextmanager
    def undeferred(self) -> Iterator[None]:
        """Commits the changes in this context synchronously, so that each reports its own error."""
        token = _IS_UNDEFERRED.set(True)
        try:
            yield
        finally:
            _IS_UNDEFERRED.reset(token)

    def close(self) -> None:
        """Flushes all deferred changes, and releases the subtree lease."""
        self._holder.is_closed = True
        self.flush()
        if (lease := self._holder.lease) is not None:
            lease.release(self._timeout_s)

    def reopen(self) -> None:
        """Allows subtree leases to be acquired again after `close`."""
        self._holder.is_closed = bool(self._writer.volume.snapshot)

    # ------------------------------------------------------------------------ handing over

    def save_pinned(self, pinned: PinnedFile[FileStat]) -> bytes:
        """Returns what another process on this machine needs to read the same version."""
        layout = pinned._layout
        renewed_at_s = layout.lease.renewed_at_s if layout.lease else now_s()
        saved = handover.PinnedContent(entry=layout.entry, renewed_at_s=renewed_at_s)
        return saved.SerializeToString()

    def restore_pinned(self, saved: bytes, info: FileStat) -> PinnedFile[FileStat]:
        """Pins the version that `save_pinned` has described. `info` becomes its attributes."""
        content = handover.PinnedContent.FromString(saved)
        layout = self._reader.layout_of(content.entry, content.renewed_at_s)
        return PinnedFile(self._reader, layout, info)

    def save_locks(self, session: LockSession) -> bytes | None:
        """Serializes a lock session for another process. Returns None if its locks are lost."""
        saved = session._save()
        return None if saved is None else saved.SerializeToString()

    def restore_locks(self, saved: bytes | None, path: str, lease_s: float) -> LockSession:
        """Resumes a session from `save_locks`. Both processes need the same `write_back`."""
        if saved is not None:
            return self._lock_session(path, lease_s, handover.LockSession.FromString(saved))
        unknown = handover.LockSession(id=secrets.token_bytes(16), lease_ms=int(lease_s * 1000))
        with LockSession(self._namespace.write, self._id, path, lease_s, unknown) as lost:
            return lost

    # ------------------------------------------------------------------------ reading

    def lacks(self, directory: int, name: str) -> bool:
        """Returns whether the cache knows that a directory has no entry of this name."""
        with self._changed:
            return self.lease_left_s() > 0 and self._holder.cache.lacks(directory, name)

    def stat(self, file: AnyFile | AnyName) -> FileStat:
        """See `Posix.stat`."""
        return self._reads.stat(file)

    def open(self, file: AnyFile | AnyName) -> PinnedFile[FileStat]:
        """See `Posix.open`."""
        return self._reads.open(file)

    def list_page(
        self, directory: AnyFile, cursor: bytes = b""
    ) -> tuple[list[FileStat], bytes | None]:
        """See `Posix.list_page`."""
        if (entries := self._reads.listing(directory, cursor)) is not None:
            return entries, None
        with self._reads.direct(directory):
            return super().list_page(directory, cursor)

    # ------------------------------------------------------------------------ changing

    def lock_session(self, path: str = "", lease_s: float = 15.0) -> LockSession:
        """See `Posix.lock_session`. With `write_back`, one session keeps its locks in memory."""
        encode_literal(path)
        return self._lock_session(path, lease_s, None)

    def _lock_session(
        self, path: str, lease_s: float, saved: handover.LockSession | None
    ) -> LockSession:
        with self._changed:
            if self._write_back and (self._locks is None or self._locks.is_closed):
                usual = self._write_lock, self._id, path, lease_s
                self._locks = DelegatedLocks(
                    *usual, self._namespace, self._holder, self._reads.cached_stat, saved
                )
                self._holder.locks = self._locks
                return self._locks
        return LockSession(self._namespace.write, self._id, path, lease_s, saved)

    def _apply(self, operation: _Kind) -> FileStat:
        may_defer = self._write_back and not _IS_UNDEFERRED.get()
        if may_defer and (entry := self._deferring.apply(operation)) is not None:
            return entry
        with self._sent(operation) as note:
            if (check := _PRECONDITION.get()) is not None:
                check()
            note(named := self._namespace.write(operation).entry)
        return stat_of(named)

    def _update(
        self, operation: _Kind, writes: Sequence[FileWrite], session: LockSession | None
    ) -> PinnedFile[FileStat]:
        locks = None if session is None else self._locks
        may_defer = self._write_back and session is locks and not _IS_UNDEFERRED.get()
        if may_defer and (pinned := self._deferring.update(operation, writes, locks)) is not None:
            return pinned
        # Call `_fence` before `_sent`. `_fence` may have to store locks, and inside `_sent` that
        # would wait for this change, which is a deadlock.
        if session is not None:
            operation.session = session._fence(operation.inode)
        with self._sent(operation) as note:
            pinned = super()._update(operation, writes, None)
            note(pinned._layout.entry)
        return pinned

    def _write_lock(self, operation: _Kind) -> ns.OperationResult:
        if operation.kind != _Kind.LOCK:
            return self._namespace.write(operation)
        with self._sent(operation):
            return self._namespace.write(operation)

    @contextmanager
    def _sent(self, operation: _Kind) -> Iterator[Callable[[ns.NamedInode], None]]:
        """Wraps a synchronous change. Pass its result to the yielded callback to cache it."""
        holder = self._holder
        key = operation.inode if operation.kind in ON_INODES else 0
        holder.valid()
        with self._changed:
            lease, since = holder.lease, holder.tick()
            holder.sending[key] += 1

        def note(result: ns.NamedInode) -> None:
            if lease is not None:
                with self._changed:
                    self._follow(operation, result, since)

        try:
            with holder.direct(is_leased=lease is not None, is_apart=_deleting(operation)):
                yield note
        except HoldfastError as error:
            if error.retryable or isinstance(error, OutcomeUnknown) or "applied" in error.details:
                holder.spoil()
            raise
        finally:
            with self._changed:
                holder.sending[key] -= 1
                if not holder.sending[key]:
                    del holder.sending[key]
                if not key or key not in holder.cache.rows.inodes:
                    holder.fills_outdated_at = holder.tick()
                self._changed.notify_all()

    def _follow(self, operation: _Kind, result: ns.NamedInode, since: int) -> None:
        holder, cache, number = self._holder, self._holder.cache, result.number
        try:
            editing.follow(cache, operation, result)
        except (HoldfastError, MissError, UncachedError):
            if not holder.empty():
                holder.spoil()
            return
        has_overlapped = cache.changed_at.get(number, 0) > since
        # Another change of the inode ran concurrently, and their order is unknown.
        if has_overlapped and result.inode.kind != DIRECTORY:
            cache.rows.outdated.add(number)
        cache.changed_at[number] = holder.tick()
        if operation.kind == _Kind.UPDATE:
            cache.contents.pop(number)


def _deleting(operation: _Kind) -> Callable[[Journal], bool]:
    """Returns a predicate that says whether `operation` may overtake a journal that is out of
    space. Only a delete of unrelated files may, because it can free the space that is needed."""
    is_delete, deleted = operation.kind == _Kind.DELETE, FileRef(operation.path)
    return lambda journal: is_delete and not journal.concerns(deleted, is_tree=True)
