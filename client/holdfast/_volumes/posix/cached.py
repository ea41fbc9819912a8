"""POSIX calls that are answered from memory while a lease covers their subtree."""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from time import time_ns
from typing import TypeVar

from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.data.reading import Layout
from holdfast._volumes.leases import now_s
from holdfast._volumes.posix import predictions
from holdfast._volumes.posix.cache import Cache, Inode, MissError, at
from holdfast._volumes.posix.journal import Deferred, Journal
from holdfast._volumes.posix.lease_holder import CacheUser, LeaseHolder
from holdfast._volumes.posix.posix import Posix, add_writes
from holdfast._volumes.posix.subtree_lease import SubtreeLease
from holdfast._volumes.posix.values import FileRef, FileStat, FileWrite, NameRef, stat_of
from holdfast.errors import HoldfastError, NotFound, OutcomeUnknown, Unavailable
from holdfast_kvstore.errors import from_wire, to_wire
from holdfast_kvstore.objects.names import encode_literal
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns

T = TypeVar("T")
_Kind = ns.WriteOperation
_Read = ns.ReadOperation
_ON_INODES = (_Kind.UPDATE, _Kind.SET_ATTRIBUTES, _Kind.LOCK)
"""The other changes are of names."""
_LISTED_MAX = 20_000
"""A larger directory is never cached whole."""
_ENTRIES_PER_MISS = 32
"""A directory is fetched whole once its misses have cost about as much."""
_ATTEMPTS_MAX = 1_000
"""More than a path has components, in practice."""
_IS_UNDEFERRED: ContextVar[bool] = ContextVar("is_undeferred", default=False)
_PRECONDITION: ContextVar[Callable[[], None] | None] = ContextVar("precondition", default=None)


class CachedPosix(Posix):
    """The calls of `Posix` for one subtree, with a cache under leases that the cluster recalls.

    Every call gives the result that it would give without the cache. With `write_back`, a change
    may return before it is durable: others still see it at once, and `flush` waits for it. Call
    `close` at the end.

    Args:
        posix: Of the volume.
        prefix: The subtree: empty, or a directory's path with its final "/". All calls stay in it.
        user: Is told when leases begin and end.
        write_back: Whether to ask for delegations, and defer changes under them.
    """

    def __init__(self, posix: Posix, prefix: str, user: CacheUser, *, write_back: bool) -> None:
        super().__init__(posix._reader, posix._writer)
        self._user, self._write_back = user, write_back
        self._holder = LeaseHolder(self._reader, self._writer, prefix, self.origin, user)
        self._holder.is_closed = bool(self._writer.volume.snapshot)
        self._changed = self._holder.changed
        self._timeout_s = self._namespace.session.timeouts.metadata_s
        self._sending: Counter[int] = Counter()
        """The changes that are being sent directly, by inode. Those of names are under 0."""
        self._names_changed_at = 0
        self._etag_prefix = secrets.token_hex(6)

    def lease_left_s(self) -> float:
        """Returns for how long nobody else can change the subtree unnoticed, or 0."""
        lease = self._holder.lease
        return lease.left_s() if lease else 0.0

    def quiet_position(self) -> int:
        """Returns a position of the change log. Nobody else has changed the subtree between the
        last `lease_begins` and it."""
        return self._holder.position()

    def count_calls(self) -> int:
        """Returns how many calls have not been answered from memory."""
        return self._holder.direct_calls

    def deferred_usage(self) -> tuple[int, int]:
        """Returns the most that the uncommitted changes add to the usage, and their number."""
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
        """Calls `check` now, and again when a change in this context has waited for the journal,
        which may have lost changes meanwhile. It raises to prevent the change."""
        check()
        token = _PRECONDITION.set(check)
        try:
            yield
        finally:
            _PRECONDITION.reset(token)

    @contextmanager
    def undeferred(self) -> Iterator[None]:
        """Has the changes in this context committed at once, so that they get their own errors."""
        token = _IS_UNDEFERRED.set(True)
        try:
            yield
        finally:
            _IS_UNDEFERRED.reset(token)

    def close(self) -> None:
        """Flushes, and releases the lease."""
        self._holder.is_closed = True
        self.flush()
        if (lease := self._holder.lease) is not None:
            lease.release(self._timeout_s)

    # ------------------------------------------------------------------------ reading

    def lacks(self, directory: int, name: str) -> bool:
        """Returns whether the cache knows that a directory has no entry of this name."""
        with self._changed:
            return self.lease_left_s() > 0 and self._holder.cache.lacks(directory, name)

    def stat(self, file: FileRef | NameRef) -> FileStat:
        """See `Posix.stat`."""
        inode, path, since = self._find(file)
        if inode is not None and inode.is_trusted:
            return at(inode.stat, path)
        entry = self._ask(_Read.STAT, file, inode)
        self._trust(inode, entry, since)
        return stat_of(entry)

    def open(self, file: FileRef | NameRef) -> PinnedFile[FileStat]:
        """See `Posix.open`."""
        began_s, cache = now_s(), self._holder.cache
        inode, path, since = self._find(file)
        if inode is not None and inode.is_trusted:
            known = inode.stat
            content = self._holder.cache.contents.get(known.inode)
            if not known.size or known.is_dir or known.target:
                content = ns.NamedInode(inode=ns.Inode(etag=known.etag))
            if content is not None and content.inode.etag == known.etag:
                layout = self._reader.layout_of(content, began_s)
                return PinnedFile(self._reader, layout, at(known, path))
        entry = self._ask(_Read.OPEN, file, inode)
        if self._trust(inode, entry, since):
            cache.set_content(entry, entry.ByteSize())
        return self._pinned(self._reader.layout_of(entry, began_s))

    def list_page(
        self, directory: FileRef, cursor: bytes = b""
    ) -> tuple[list[FileStat], bytes | None]:
        """See `Posix.list_page`."""

        def listing(cache: Cache) -> list[FileStat] | None:
            inode, path = cache.find(directory)
            if not inode.is_complete and inode.count <= _LISTED_MAX:
                raise MissError(inode, path, "")
            return cache.listing(inode, path) if inode.is_complete else None

        if (entries := self._cached(listing)) is not None:
            return [it for it in entries if not cursor or it.path.encode() > cursor], None
        with self._holder.direct(is_apart=_reading(directory)):
            return super().list_page(directory, cursor)

    def _find(self, file: FileRef | NameRef) -> tuple[Inode | None, str, int]:
        encode_literal(file.path)
        is_by_number = isinstance(file, FileRef) and file.by_number
        if is_by_number or not file.path.startswith(self._holder.cache.prefix):
            return None, "", 0
        found = self._cached(lambda cache: (*cache.find(file), self._holder.tick()))
        return found or (None, "", 0)

    def _cached(self, use: Callable[[Cache], T]) -> T | None:
        """Calls `use` under the lock, and fetches what it misses. Returns None without a lease."""
        for _ in range(_ATTEMPTS_MAX):
            if (lease := self._holder.valid()) is None:
                return None
            with self._changed:
                if lease.is_ending:
                    return None
                cache, since = self._holder.cache, self._holder.tick()
                try:
                    return use(cache)
                except MissError as error:
                    directory, path, name = error.directory, error.path, error.name
                if self._sending[0]:
                    return None
            if not self._fill(cache, directory, path, name, since):
                return None
        return None

    def _fill(
        self, cache: Cache, directory: Inode | None, path: str, name: str, since: int
    ) -> bool:
        """Returns False if a change of names has overlapped the read, or its path is outdated."""
        is_whole = False
        if directory is not None:
            directory.misses += 1
            is_worthwhile = directory.count <= min(
                _LISTED_MAX, _ENTRIES_PER_MISS * directory.misses
            )
            is_whole = is_worthwhile or not name
        entries: list[ns.NamedInode] = []
        try:
            with self._holder.direct(0):
                if directory is not None and is_whole:
                    query = self._query(_Read.LIST, FileRef(path, directory.stat.inode))
                    entries = [it for page in self._namespace.pages(query) for it in page.entries]
                else:
                    named = NameRef(path + name, directory.stat.inode if directory else 0)
                    entries = [self._namespace.read(self._query(_Read.STAT, named)).entry]
        except NotFound as error:
            if error.reason is not None or directory is None:
                return False
        with self._changed:
            if self._sending[0] or self._names_changed_at > since:
                return False
            if directory is None:
                cache.add_root(entries[0])
            elif is_whole:
                cache.add_listing(directory, entries)
            else:
                cache.add_name(directory, name, entries[0] if entries else None)
        return True

    def _ask(
        self, kind: _Read.Kind.ValueType, file: FileRef | NameRef, inode: Inode | None
    ) -> ns.NamedInode:
        """If the cache knows the inode, only its own changes must be committed first, unless a
        deferred rename has given it its path."""
        if inode is not None and self._holder.lease is not None:
            guarded = FileRef(file.path, inode.stat.inode)
            try:
                with self._holder.direct(inode.step):
                    return self._namespace.read(self._query(kind, guarded)).entry
            except NotFound as error:
                if error.reason is not Reason.STALE:
                    raise
        with self._holder.direct(is_apart=_reading(file)):
            return self._namespace.read(self._query(kind, file)).entry

    def _trust(self, inode: Inode | None, entry: ns.NamedInode, since: int) -> bool:
        """Returns whether the cached inode is known to be as a read has found it."""
        with self._changed:
            if inode is None or inode.stat.inode != entry.number or inode.changed_at > since:
                return False
            if not inode.is_trusted and not inode.stat.is_dir:
                inode.stat = stat_of(entry)
                inode.is_trusted = self._holder.cache.is_trustworthy(inode.stat)
            return inode.is_trusted and not self._sending[entry.number]

    # ------------------------------------------------------------------------ changing

    def _apply(self, operation: _Kind) -> FileStat:
        nbytes = len(operation.source.encode()) if operation.kind == _Kind.SYMLINK else 0
        if self._may_defer(nbytes) and (entry := self._defer(operation)) is not None:
            return entry
        with self._sent(operation) as note:
            if (check := _PRECONDITION.get()) is not None:
                check()
            named = self._namespace.write(operation).entry
            note(entry := stat_of(named), named.inode.size)
        return entry

    def _update(self, operation: _Kind, writes: Sequence[FileWrite]) -> PinnedFile[FileStat]:
        is_deferrable = self._write_back and predictions.is_deferrable(operation, writes)
        if is_deferrable and (pinned := self._defer_update(operation, writes)) is not None:
            return pinned
        with self._sent(operation) as note:
            pinned = super()._update(operation, writes)
            note(pinned.info, 0)
        return pinned

    def _write_lock(self, operation: _Kind) -> ns.OperationResult:
        if operation.kind != _Kind.LOCK:
            return self._namespace.write(operation)
        with self._sent(operation):
            return self._namespace.write(operation)

    @contextmanager
    def _sent(self, operation: _Kind) -> Iterator[Callable[[FileStat, int], None]]:
        """Covers a change that is not deferred. It must pass its result to what this yields."""
        holder = self._holder
        key = operation.inode if operation.kind in _ON_INODES else 0
        holder.valid()
        with self._changed:
            lease, since = holder.lease, holder.tick()
            holder.sending += 1
            self._sending[key] += 1

        def note(entry: FileStat, count: int) -> None:
            with self._changed:
                if lease is None:
                    return
                known = holder.cache.inodes.get(entry.inode)
                has_overlapped = known is not None and known.changed_at > since
                if (inode := holder.cache.apply(operation, entry, count)) is None:
                    holder.spoil()
                    return
                inode.changed_at = holder.tick()
                inode.is_trusted &= not has_overlapped
                if operation.kind == _Kind.UPDATE:
                    holder.cache.contents.pop(entry.inode)

        try:
            with holder.direct(is_leased=lease is not None, is_apart=_deleting(operation)):
                yield note
        except HoldfastError as error:
            if error.retryable or isinstance(error, OutcomeUnknown) or "applied" in error.details:
                holder.spoil()
            raise
        finally:
            with self._changed:
                holder.sending -= 1
                self._sending[key] -= 1
                if not self._sending[key]:
                    del self._sending[key]
                if not key:
                    self._names_changed_at = holder.tick()
                self._changed.notify_all()

    # ------------------------------------------------------------------------ deferring

    def _may_defer(self, nbytes: int) -> bool:
        if not self._write_back or _IS_UNDEFERRED.get():
            return False
        return self._holder.valid(is_delegation=True) is not None and self._user.may_defer(nbytes)

    def _defer(
        self, operation: _Kind, data: bytes = b"", content: bytes | None = None, old_etag: str = ""
    ) -> FileStat | None:
        """Applies a change to the cache and adds it to the journal, or else returns None.

        An update has the `data` to store, the new `content`, and the ETag that it was applied to.
        """

        def defer(cache: Cache) -> FileStat | None:
            lease = self._wait_for_turn(operation)
            if lease is None or cache is not self._holder.cache:
                return None
            deferred, tick = operation.deferred, self._holder.tick()
            deferred.ctime_ns, deferred.etag = time_ns(), f"{self._etag_prefix}-{tick:x}"
            deferred.inode = lease.inode_next if operation.kind in predictions.CREATING else 0
            if (entry := predictions.predict(cache, operation)) is None:
                return None
            if content is not None:
                if entry.etag != old_etag:
                    return None
                entry = entry._replace(
                    size=len(content), etag=deferred.etag, previous_etag=old_etag, hole_bytes=0
                )
            inode = cache.apply(operation, entry)
            assert inode is not None, "a prediction has looked up all that a change concerns"
            lease.inode_next += bool(deferred.inode)
            inode.changed_at = tick
            growth = entry.size if operation.kind in (_Kind.UPDATE, _Kind.SYMLINK) else 0
            inode.step = lease.journal.add(Deferred(operation, entry.inode, data, growth), content)
            return entry

        if (entry := self._cached(defer)) is None:
            operation.ClearField("deferred")
        return entry

    def _wait_for_turn(self, operation: _Kind) -> SubtreeLease | None:
        """Returns the delegation, once its journal has room and no direct change is in the way."""
        lease, inode = self._holder.lease, operation.inode
        if lease is None:
            return None
        journal = lease.journal

        def is_ready() -> bool:
            is_busy = journal.is_behind() or self._sending[0] or self._sending[inode]
            return not is_busy or lease.is_ending or journal.refusal is not None

        if not self._changed.wait_for(is_ready, self._timeout_s):
            raise Unavailable(
                f"earlier changes could not be committed for {self._timeout_s:g} s: see "
                "`holdfast status`"
            )
        is_usable = lease.left_s() and lease.inode_next < lease.inode_end and not journal.refusal
        return lease if is_usable else None

    def _defer_update(
        self, original: _Kind, writes: Sequence[FileWrite]
    ) -> PinnedFile[FileStat] | None:
        if _IS_UNDEFERRED.get() or self._holder.valid(is_delegation=True) is None:
            return None
        file = FileRef(original.path, original.inode)
        inode = self._find(file)[0]
        if inode is None or not inode.is_trusted:
            return None
        known, old = inode.stat, b""
        kept = (
            min(known.size, original.kept_bytes) if original.HasField("kept_bytes") else known.size
        )
        if kept > predictions.DEFERRED_BYTES_MAX or (kept and known.hole_bytes):
            return None
        if kept:
            with self.open(file) as pinned:
                known, old = pinned.info, pinned.read(0, kept)
        if len(old) != kept or (updated := predictions.updated(original, writes, old)) is None:
            return None
        content, operation = updated[0], _Kind()
        if not self._user.may_defer(len(content)):  # The old content may stay as a version.
            return None
        operation.CopyFrom(original)
        data = bytes(add_writes(operation, updated[1]))
        if (entry := self._defer(operation, data, content, known.etag)) is None:
            return None
        named = ns.NamedInode(number=entry.inode)
        named.inode.size, named.inode.etag, named.inode.inline = entry.size, entry.etag, content
        self._holder.cache.set_content(named, entry.size)
        return PinnedFile(self._reader, Layout(named, [], None), entry)


def _reading(file: FileRef | NameRef) -> Callable[[Journal], bool]:
    """A listing then lacks the new names that wait, but no file shows outdated content."""
    read = file if isinstance(file, FileRef) else FileRef(file.path)
    return lambda journal: not journal.concerns(read, is_tree=False)


def _deleting(operation: _Kind) -> Callable[[Journal], bool]:
    """A delete may make the room that the journal waits for."""
    is_delete, deleted = operation.kind == _Kind.DELETE, FileRef(operation.path)
    return lambda journal: is_delete and not journal.concerns(deleted, is_tree=True)
