"""The journal of changes that were made in memory under a delegation, and await their commit."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import islice
from threading import Condition, Thread

from holdfast._volumes.data.writing import Writer
from holdfast._volumes.namespace import OWN_SUBTREE_LEASE
from holdfast._volumes.posix.values import FileRef
from holdfast._volumes.slice_leases import now_s
from holdfast.errors import (
    Expired,
    HoldfastError,
    Internal,
    OutcomeUnknown,
    QuotaExceeded,
    StorageFull,
    Unavailable,
)
from holdfast_kvstore.errors import from_wire, to_wire
from holdfast_kvstore.objects.limits import BATCH_OPERATIONS_MAX, INLINE_BYTES_MAX
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_proto import namespace_pb2 as ns

_LOG = logging.getLogger("holdfast")
_Kind = ns.WriteOperation
_GATHER_S, _GATHERED_MAX = 0.5, 200
"""A batch is sent when its oldest change has this age, or when it has this many changes."""
_LAG_S_MAX = 0.8
"""New changes block while the oldest change is older than this, to limit what a crash loses."""
_BACKOFF = Backoff(0.05, 1.0)
_TAKING_ATTRIBUTES = (
    *(_Kind.CREATE, _Kind.PUT, _Kind.MKDIR, _Kind.SYMLINK),
    *(_Kind.UPDATE, _Kind.SET_ATTRIBUTES),
)


@dataclass(slots=True)
class Deferred:
    """One uncommitted change."""

    operation: _Kind
    inode: int
    data: bytes = b""
    """The file data that must be stored in slices before the commit."""
    growth_bytes: int = 0
    """The most that the change can add to the volume's usage."""
    made_at_s: float = field(default_factory=now_s)


@dataclass(frozen=True, slots=True)
class JournalEvents:
    """The callbacks of a journal, which it calls on its own thread and without its lock."""

    lapsed: Callable[[], Sequence[ns.ChangeRecord] | None]
    """Reacquires the delegation. Returns changes by others since it lapsed, or None if unknown."""
    failed: Callable[[], None]
    """Called before changes are dropped. It must prevent further changes from being deferred."""
    lost: Callable[[Sequence[Deferred], HoldfastError], None]
    updated: Callable[[ns.OperationResult], None]


class Journal:
    """Commits deferred changes in order and in batches. Callers must hold the lock `changed`.

    The cluster applies each step once, and only after the one before. A batch can therefore always
    be sent again, and what the cluster has is always a prefix of the journal.
    """

    def __init__(
        self,
        writer: Writer,
        prefix: str,
        lease_id: int,
        changed: Condition,
        events: JournalEvents,
        bytes_max: int,
    ) -> None:
        self._writer, self._prefix, self._lease_id = writer, prefix, lease_id
        self._changed = changed
        self._events, self._bytes_max = events, bytes_max
        self._timeout_s = writer.namespace.session.timeouts.metadata_s
        self._pending: deque[Deferred] = deque()
        self._sealed = 0
        """The last step that may have been sent."""
        self._wanted = 0
        """The last step that somebody waits for."""
        self._is_running = False
        self.last = self.committed = self._data_bytes = 0
        self.refusal: HoldfastError | None = None
        """The quota or capacity error that currently blocks the journal, if any."""

    def __len__(self) -> int:
        return len(self._pending)

    def growth_bytes(self) -> int:
        """Returns the most that the changes can add to the volume's usage."""
        return sum(each.growth_bytes for each in self._pending)

    def concerns(self, file: FileRef, *, is_tree: bool) -> bool:
        """Returns whether a change affects a file, an ancestor or, with `is_tree`, a descendant."""
        path = file.path.removesuffix("/")
        touched = {it for each in self._pending for it in _paths(each)}
        if is_tree and any(path in _lineage(it) for it in touched):
            return True
        is_known = any(each.inode == file.inode for each in self._pending)
        return is_known or not touched.isdisjoint(_lineage(path))

    # ------------------------------------------------------------------------ adding

    def is_behind(self) -> bool:
        if not self._pending:
            return False
        return (
            self._data_bytes > self._bytes_max or now_s() - self._pending[0].made_at_s > _LAG_S_MAX
        )

    def add(self, change: Deferred, content: bytes | None) -> int:
        """Adds a change, and returns its step. `content` is the whole file after an update."""
        newest = self._pending[-1] if self._pending and self.last > self._sealed else None
        if newest is not None and newest.inode == change.inode:
            before = len(newest.data)
            if _merge(newest, change.operation, content):
                self._data_bytes += len(newest.data) - before
                newest.growth_bytes = max(newest.growth_bytes, change.growth_bytes)
                return self.last
            if self._merge_move(change.operation):
                return self.last
        self.last += 1
        change.operation.deferred.step = self.last
        self._pending.append(change)
        self._data_bytes += len(change.data)
        if not self._is_running:
            Thread(target=self._run, name="holdfast-journal", daemon=True).start()
            self._is_running = True
        elif self._has_enough():
            self._changed.notify_all()
        return self.last

    def _merge_move(self, delete: _Kind) -> bool:
        """Folds a create, a link and a delete of the first name into one create, if possible.

        Git stores each object with this sequence.
        """
        if delete.kind != _Kind.DELETE or self.last - 1 <= max(self._sealed, self._wanted):
            return False
        new, link = self._pending[-2].operation, self._pending[-1].operation
        is_move = link.kind == _Kind.LINK and new.path == link.source == delete.path
        if not is_move or new.kind not in (_Kind.CREATE, _Kind.PUT) or new.parent != link.parent:
            return False
        new.path = link.path
        new.deferred.ctime_ns = new.deferred.directory_ns = delete.deferred.ctime_ns
        self._pending.pop()
        self.last -= 1
        return True

    def wait(self, step: int, timeout_s: float | None = None) -> None:
        """Waits until the changes up to `step` are durable or lost. Raises if they are stuck."""
        if step <= self.committed:
            return
        self._wanted = max(self._wanted, step)
        self._changed.notify_all()
        timeout_s = timeout_s or self._timeout_s
        self._changed.wait_for(
            lambda: step <= self.committed or self.refusal or not self._pending, timeout_s
        )
        if step > self.committed and self._pending:
            error = self.refusal or Unavailable(
                f"{len(self._pending)} changes could not be committed for {timeout_s:g} s: see "
                "`holdfast status`"
            )
            raise from_wire(*to_wire(error))

    # ------------------------------------------------------------------------ committing

    def _run(self) -> None:
        OWN_SUBTREE_LEASE.set(self._lease_id)
        pauses, refused_at_s = _BACKOFF.pauses(), 0.0
        while batch := self._next_batch():
            try:
                self._commit(batch)
                pauses, refused_at_s = _BACKOFF.pauses(), 0.0
            except (QuotaExceeded, StorageFull) as error:
                refused_at_s = refused_at_s or now_s()
                if now_s() - refused_at_s > self._timeout_s:
                    self._drop(0, error)
                else:
                    self._pause(pauses, error)
            except HoldfastError as error:
                if error.reason is Reason.LEASE_LOST:
                    self._resume(error, pauses)
                elif _is_transient(error):
                    self._pause(pauses, None)
                else:
                    self._drop(0, error)
            except Exception as error:
                _LOG.exception("committing deferred changes failed unexpectedly")
                self._drop(0, Internal(f"committing deferred changes failed: {error!r}"))

    def _has_enough(self) -> bool:
        return len(self._pending) >= _GATHERED_MAX or self._data_bytes > self._bytes_max // 8

    def _next_batch(self) -> list[Deferred]:
        with self._changed:
            if not self._pending:
                self._is_running = False
                return []
            left_s = self._pending[0].made_at_s + _GATHER_S - now_s()
            self._changed.wait_for(
                lambda: self._wanted > self.committed or self._has_enough(), left_s
            )
            batch = list(islice(self._pending, BATCH_OPERATIONS_MAX))
            self._sealed = max(self._sealed, batch[-1].operation.deferred.step)
            return batch

    def _commit(self, batch: list[Deferred]) -> None:
        for each in batch:
            del each.operation.pieces[:]
        with ExitStack() as stack:
            if stored := [(each.operation, each.data) for each in batch if each.data]:
                stack.callback(self._writer.stage_all(self._prefix, stored).release)
            outcomes = self._writer.namespace.write_all([each.operation for each in batch])
        failure = next((each for each in outcomes if isinstance(each, HoldfastError)), None)
        done = len(batch) if failure is None else outcomes.index(failure)
        for outcome in outcomes[:done]:
            if isinstance(outcome, ns.OperationResult) and outcome.extent_count:
                self._events.updated(outcome)
        self._advance(batch[0].operation.deferred.step + done - 1)
        if failure is not None:
            raise failure

    def _advance(self, step: int) -> None:
        with self._changed:
            while self._pending and self.committed < step:
                self.committed, self.refusal = self.committed + 1, None
                self._data_bytes -= len(self._pending.popleft().data)
            self._changed.notify_all()

    def _pause(self, pauses: Iterator[float], refusal: HoldfastError | None) -> None:
        with self._changed:
            self.refusal = refusal
            self._changed.notify_all()
            self._changed.wait_for(lambda: False, next(pauses))

    def _resume(self, error: HoldfastError, pauses: Iterator[float]) -> None:
        """Resumes after the delegation lapsed. Drops all changes from the first conflict on."""
        self._advance(int(error.details["steps"]))
        # Find the conflicts before sending anything, because the cluster may accept steps again.
        while True:
            try:
                others = self._events.lapsed()
                break
            except HoldfastError as failure:
                if not _is_transient(failure):
                    others = None
                    break
            self._pause(pauses, None)
        with self._changed:
            kept = 0 if others is None else _count_independent(self._pending, others)
        self._drop(kept, error)

    def _drop(self, kept: int, error: HoldfastError) -> None:
        self._events.failed()
        with self._changed:
            dropped = list(islice(self._pending, kept, None))
        if dropped:
            self._events.lost(dropped, error)
        with self._changed:
            for _ in dropped:
                self._data_bytes -= len(self._pending.pop().data)
            self.refusal = None
            self._changed.notify_all()


def _is_transient(error: HoldfastError) -> bool:
    """Returns whether to retry a commit. That includes one whose slices expired in an outage."""
    has_expired = isinstance(error, Expired) and error.reason is not Reason.LEASE_LOST
    return error.retryable or has_expired or isinstance(error, OutcomeUnknown)


def _merge(earlier: Deferred, later: _Kind, content: bytes | None) -> bool:
    """Merges a later change of the same inode into `earlier`. Returns False if it cannot."""
    operation = earlier.operation
    # Do not merge a truncation: with versioning, the content before it must become a version.
    is_extended = operation.kind == _Kind.PUT and not later.HasField("kept_bytes")
    if content is not None and (operation.kind == _Kind.CREATE or is_extended):
        operation.kind, operation.if_absent = _Kind.PUT, True
        is_inline = len(content) <= INLINE_BYTES_MAX
        operation.inline, earlier.data = (content, b"") if is_inline else (b"", content)
        operation.deferred.etag = later.deferred.etag
    elif later.kind != _Kind.SET_ATTRIBUTES or operation.kind not in _TAKING_ATTRIBUTES:
        return False
    operation.attributes.MergeFrom(later.attributes)
    deferred = operation.deferred
    if deferred.inode and not deferred.directory_ns:
        deferred.directory_ns = deferred.ctime_ns
    deferred.ctime_ns = later.deferred.ctime_ns
    return True


def _count_independent(pending: Sequence[Deferred], others: Sequence[ns.ChangeRecord]) -> int:
    """Returns how many leading changes share no inode, name or subtree with `others`."""
    if any(each.kind == "rollback" for each in others):
        return 0
    inodes = {each.inode for each in others}
    paths = {path.removesuffix("/") for each in others for path in (each.path, each.source) if path}
    above = {part for path in paths for part in _lineage(path)}
    for count, change in enumerate(pending):
        for path in _paths(change):
            if change.inode in inodes or path in above or not paths.isdisjoint(_lineage(path)):
                return count
    return len(pending)


def _paths(change: Deferred) -> list[str]:
    operation = change.operation
    source = "" if operation.kind == _Kind.SYMLINK else operation.source
    return [path.removesuffix("/") for path in (operation.path, source) if path]


def _lineage(path: str) -> Iterator[str]:
    while path:
        yield path
        path = path.rpartition("/")[0]
