"""Decides when a mount holds a subtree lease, and keeps its cache from one lease to the next."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from math import inf
from threading import Condition, Thread
from time import monotonic
from typing import Protocol

from holdfast._volumes.data.compaction import compact_if_due
from holdfast._volumes.data.reading import Reader
from holdfast._volumes.data.writing import Writer
from holdfast._volumes.namespace import OWN_SUBTREE_LEASE
from holdfast._volumes.posix.cache import Cache
from holdfast._volumes.posix.journal import Deferred, Journal, JournalEvents
from holdfast._volumes.posix.subtree_lease import SubtreeLease
from holdfast._volumes.slice_leases import now_s
from holdfast.errors import (
    Expired,
    HoldfastError,
    InvalidArgument,
    OutcomeUnknown,
    QuotaExceeded,
    StorageFull,
    Unavailable,
)
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_proto import namespace_pb2 as ns

_CALLS_MIN, _CALLS_WINDOW_S = 4, 1.0
"""A lease for reading is requested only after this many calls within this many seconds, because it
costs two Raft round trips."""
_BACKOFF = Backoff(0.7, 10.0)
"""The pause before a lease is requested again after a refusal or a recall. The first pause is
longer than the one that the cluster itself enforces."""
_UNCONTENDED_S = 3.0
"""A subtree lease that has lasted this long resets the backoff."""
_UNSUPPORTED_S = 30.0
_WAIT_S = 0.5
"""How long a lease request waits for changes in flight, and how long calls wait for the request."""
_CHANGE_PAGES_MAX = 100
_OF_CONTENT = (ns.WriteOperation.CREATE, ns.WriteOperation.PUT, ns.WriteOperation.UPDATE)


class CacheUser(Protocol):
    """Callbacks to the mount, whose own caches and the kernel's also rely on the subtree lease."""

    def lease_begins(self) -> None:
        """Called before a subtree lease is used. Nobody else changes the subtree while it lasts."""

    def lease_ends(self) -> None:
        """Called before a subtree lease is released. It must drop all that depends on the lease."""

    def may_defer(self, nbytes: int) -> bool:
        """Returns whether the quotas surely have room for a change that adds up to `nbytes`."""

    def changes_lost(self, paths: list[str], incomplete: set[int], error: HoldfastError) -> None:
        """Called with the paths of deferred changes that will never be committed, and with the
        inodes that lack content as a result."""


class HeldLocks(Protocol):
    """The file locks that are kept in memory under a delegation."""

    def session_id(self) -> bytes:
        """Returns the id of the lock session in the cluster, or empty bytes if there is none."""

    def store_all(self) -> None:
        """Stores all locks in the cluster."""


class SubtreeLeaseHolder:
    """Owns a mount's subtree lease, journal and cache, which `changed` guards. Thread-safe."""

    def __init__(
        self, reader: Reader, writer: Writer, cache: Cache, origin: int, user: CacheUser
    ) -> None:
        self._reader, self._writer, self._origin, self._user = reader, writer, origin, user
        self.changed = Condition()
        self.cache = cache
        self.quiet_since_s = inf
        """The monotonic time since which nobody else has made a change. Valid under a lease."""
        self.locks: HeldLocks | None = None
        self.lease: SubtreeLease | None = None
        self._previous: SubtreeLease | None = None
        """The last released subtree lease. The cache has the state from its end."""
        self.sending: Counter[int] = Counter()
        """The count of synchronous changes in flight, by inode. Changes of names count under 0."""
        self.fills_outdated_at = 0
        """Cache fills that began before this logical time may have missed a synchronous change."""
        self.ticks = self.direct_calls = 0
        self.loss: HoldfastError | None = None
        """The error with which deferred changes were last lost."""
        self._is_acquiring = self.is_closed = False
        self._not_before_s = {False: 0.0, True: 0.0}
        """The earliest time to request a delegation (True) or a lease for reading (False)."""
        self._was_changing = False
        """Whether the last lease deferred changes. If so, the next is requested as a delegation."""
        self._setbacks = self._calls = 0
        self._calls_since_s = 0.0

    def tick(self) -> int:
        self.ticks += 1
        return self.ticks

    def position(self) -> int:
        """See `CachedPosix.quiet_position`."""
        lease = self.lease or self._previous
        return lease.position if lease else 0

    def spoil(self) -> None:
        """Discards the cache and ends the subtree lease, because the cache may be wrong."""
        with self.changed:
            self.cache, self.quiet_since_s = self.cache.emptied(self.tick()), inf
            if self.lease is not None:
                self.lease.end()

    def empty(self) -> bool:
        """Empties the cache and returns True, or returns False if it has uncommitted changes."""
        with self.changed:
            if self.lease is not None and self.lease.journal:
                return False
            self.cache = self.cache.emptied(self.tick())
            return True

    @contextmanager
    def direct(
        self,
        step: int | None = None,
        *,
        is_leased: bool = True,
        is_apart: Callable[[Journal], bool] = lambda _: False,
    ) -> Iterator[None]:
        """Wraps a call to the cluster, and first waits for the journal to be committed.

        Args:
            step: The last journal step to wait for; by default all.
            is_leased: False for a change that bypasses the cache. Such a change recalls the lease.
            is_apart: Says whether the call may overtake a journal that waits for free space.
        """
        with self.changed:
            self.direct_calls += 1
            if (lease := self.lease) is not None and (journal := lease.journal):
                try:
                    journal.wait(journal.last if step is None else min(step, journal.last))
                except (QuotaExceeded, StorageFull):
                    if not is_apart(journal):
                        raise
        token = OWN_SUBTREE_LEASE.set(lease.id if lease and is_leased else 0)
        try:
            yield
        finally:
            OWN_SUBTREE_LEASE.reset(token)

    # ------------------------------------------------------------------------ acquiring

    def valid(self, *, is_delegation: bool = False, is_urgent: bool = False) -> SubtreeLease | None:
        """Returns a usable subtree lease or None. Requests one if that is urgent or worthwhile.

        A returned delegation has unused inode numbers. Raises if the cluster does not respond.
        """
        if (lease := self._usable(is_delegation)) is not None:
            return lease
        with self.changed:
            if self._is_acquiring:
                self.changed.wait_for(lambda: not self._is_acquiring, _WAIT_S)
                return self._usable(is_delegation)
            if not self._is_due(is_delegation, is_urgent):
                return None
            self._is_acquiring, lease = True, self.lease
        try:
            self._acquire(lease, is_delegation or self._was_changing)
        finally:
            with self.changed:
                self._is_acquiring = False
                self.changed.notify_all()
        return self._usable(is_delegation)

    def _usable(self, is_delegation: bool) -> SubtreeLease | None:
        lease = self.lease
        if lease is None or not lease.left_s():
            return None
        if self.cache.is_full and not self.empty():
            # The caller now makes an uncached call, which commits the journal. After that, the
            # cache can be emptied.
            return None
        return lease if not is_delegation or lease.inode_next < lease.inode_end else None

    def _is_due(self, is_delegation: bool, is_urgent: bool) -> bool:
        now = now_s()
        if now - self._calls_since_s > _CALLS_WINDOW_S:
            self._calls, self._calls_since_s = 0, now
        self._calls += 1
        if self.is_closed or now < self._not_before_s[is_delegation]:
            return False
        if self.lease is not None:
            return is_delegation and self.lease.left_s() > 0
        return is_delegation or is_urgent or self._calls >= _CALLS_MIN

    def _acquire(self, held: SubtreeLease | None, is_delegation: bool) -> None:
        lease = held or SubtreeLease(
            self._writer,
            self.cache.prefix,
            self.changed,
            self._events,
            self.cache.bytes_max,
            self._before_release,
            self._released,
        )
        with self.changed:
            # Wait for changes in flight: they lack the new lease's id, and would recall it.
            is_quiet = held is not None or self.changed.wait_for(lambda: not self.sending, _WAIT_S)
        pause_s, is_granted = _BACKOFF.pause_s(0 if is_delegation else self._setbacks), False
        self._was_changing, session = False, self.locks.session_id() if self.locks else b""
        try:
            with self.direct():
                is_granted = is_quiet and lease.acquire(
                    is_delegation=is_delegation, own_session=session
                )
            if is_granted and held is None:
                self._begin(lease)
        except HoldfastError as error:
            is_unreachable = error.retryable or isinstance(error, OutcomeUnknown)
            if is_granted or is_unreachable:
                Thread(target=lease.release, name="holdfast-lease", daemon=True).start()
            if is_unreachable:
                raise Unavailable(error.message) from error
            pause_s, is_granted = _UNSUPPORTED_S, False
        if not is_granted:
            self._not_before_s[is_delegation] = now_s() + pause_s
            self._setbacks += not is_delegation

    def _begin(self, lease: SubtreeLease) -> None:
        previous = self._previous
        is_kept = previous is not None and previous.hidden_changes == lease.hidden_changes
        if is_kept and previous is not None and previous.position != lease.position:
            is_kept = self._changes(previous.position, 1) == []
        self._user.lease_begins()
        with self.changed:
            if not is_kept or self.quiet_since_s == inf:
                self.cache, self.quiet_since_s = self.cache.emptied(self.tick()), monotonic()
            self.cache.steps.clear()
            self.lease = lease
        lease.keep()

    def _before_release(self) -> None:
        if self.locks is not None:
            self.locks.store_all()
        self._user.lease_ends()

    def _released(self, lease: SubtreeLease) -> None:
        with self.changed:
            if self.lease is not lease:
                return
            self.lease, self._previous = None, lease
            self._was_changing = lease.journal.last > 0 and not lease.was_recalled
            is_brief = now_s() - lease.began_at_s < _UNCONTENDED_S
            self._setbacks = self._setbacks + 1 if lease.was_recalled and is_brief else 0
            if lease.was_recalled:
                self._not_before_s[True] = now_s() + _BACKOFF.pause_s(0)
                self._not_before_s[False] = now_s() + _BACKOFF.pause_s(self._setbacks)

    def _changes(self, position: int, pages_max: int) -> list[ns.ChangeRecord] | None:
        """Returns the changes after a position that affect the subtree, or None if unknown."""
        prefix, found = self.cache.prefix, []
        query = ns.ReadOperation(kind=ns.ReadOperation.CHANGES, volume=self._writer.volume.id)
        for _ in range(pages_max):
            query.position = position
            try:
                page = self._writer.namespace.read(query)
            except (Expired, InvalidArgument):
                return None
            if page.restored_position > position:
                return None
            found += [it for it in page.changes if _concerns(it, prefix)]
            if not page.more:
                return found
            position = page.position
        return None

    # ------------------------------------------------------------------------ the journal's events

    def _events(self, lease: SubtreeLease) -> JournalEvents:
        return JournalEvents(partial(self._lapsed, lease), self.spoil, self._lost, self._updated)

    def _lapsed(self, lease: SubtreeLease) -> list[ns.ChangeRecord] | None:
        self.spoil()
        lease.resume()
        changes = self._changes(lease.position, _CHANGE_PAGES_MAX)
        return changes and [each for each in changes if each.origin != self._origin]

    def _lost(self, changes: Sequence[Deferred], error: HoldfastError) -> None:
        incomplete = {each.inode for each in changes if each.operation.kind in _OF_CONTENT}
        self._user.changes_lost([each.operation.path for each in changes], incomplete, error)
        self.loss = error

    def _updated(self, result: ns.OperationResult) -> None:
        compact_if_due(self._reader, self._writer, result)
        with self.changed:
            cache, number = self.cache, result.entry.number
            if (content := cache.contents.peek(number)) is not None and content.inode.extents:
                cache.contents.pop(number)
            cache.changed_at[number] = self.tick()


def _concerns(change: ns.ChangeRecord, prefix: str) -> bool:
    paths = [path for path in (change.path, change.source) if path]
    is_above = any(path.endswith("/") and prefix.startswith(path) for path in paths)
    return not change.path or is_above or any(path.startswith(prefix) for path in paths)
