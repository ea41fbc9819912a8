"""Makes changes in the cache under a delegation, and adds them to its journal."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from time import time_ns

from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.data.reading import Layout, Reader
from holdfast._volumes.posix import editing
from holdfast._volumes.posix.cache import Cache
from holdfast._volumes.posix.cached_reads import CachedReads
from holdfast._volumes.posix.delegated_locks import DelegatedLocks
from holdfast._volumes.posix.editing import DEFERRED_BYTES_MAX, KeptContentError, MemoryContent
from holdfast._volumes.posix.journal import Deferred
from holdfast._volumes.posix.lease_holder import CacheUser, SubtreeLeaseHolder
from holdfast._volumes.posix.posix import add_writes, target_of
from holdfast._volumes.posix.subtree_lease import SubtreeLease
from holdfast._volumes.posix.values import FileStat, FileWrite, StagedData, stat_at
from holdfast.errors import Unavailable
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation
_CREATING = (_Kind.CREATE, _Kind.MKDIR, _Kind.SYMLINK)
_SYMLINK, _UPDATE = _Kind.SYMLINK, _Kind.UPDATE


class Deferring:
    """Defers changes. A method returns None if its change must be sent at once. Thread-safe."""

    def __init__(
        self,
        reader: Reader,
        holder: SubtreeLeaseHolder,
        reads: CachedReads,
        user: CacheUser,
        timeout_s: float,
    ) -> None:
        self._reader, self._holder, self._reads, self._user = reader, holder, reads, user
        self._changed, self._timeout_s = holder.changed, timeout_s
        self._etag_prefix = secrets.token_hex(6)

    def apply(self, operation: _Kind) -> FileStat | None:
        nbytes = len(operation.source.encode()) if operation.kind == _SYMLINK else 0
        if not (self._is_possible(operation) and self._user.may_defer(nbytes)):
            return None
        return self._defer(operation, None, None)

    def update(
        self, operation: _Kind, writes: Sequence[FileWrite], locks: DelegatedLocks | None
    ) -> PinnedFile[FileStat] | None:
        """Defers a change to the content of a small file, under `locks` if they are given."""
        for write in writes:
            if write.data is None or isinstance(write.data, StagedData):
                return None
        if not self._is_possible(operation):
            return None
        try:
            return self._update(operation, writes, locks, b"", None)
        except KeptContentError as error:
            kept = error.kept_bytes
        if kept > DEFERRED_BYTES_MAX:
            return None
        with self._reads.open(target_of(operation)) as pinned:
            known, old = pinned.info, b"" if pinned.info.hole_bytes else pinned.read(0, kept)
        return self._update(operation, writes, locks, old, known.etag) if old else None

    def _is_possible(self, operation: _Kind) -> bool:
        """Returns whether a change can be deferred. A change of xattrs, metadata or tags cannot,
        because the cluster may refuse those as too big."""
        update = operation.attributes
        if update.xattrs or update.removed_xattrs or update.set_metadata or update.set_tags:
            return False
        return self._holder.valid(is_delegation=True) is not None

    def _update(
        self,
        original: _Kind,
        writes: Sequence[FileWrite],
        locks: DelegatedLocks | None,
        old: bytes,
        old_etag: str | None,
    ) -> PinnedFile[FileStat] | None:
        # Turn a single append into a write at a fixed offset, which can be inline if it is small.
        if len(writes) == 1 and writes[0].offset is None:
            writes = [writes[0]._replace(offset=len(old))]
        operation = _Kind()
        operation.CopyFrom(original)
        content = MemoryContent(old, old_etag, bytes(add_writes(operation, writes)))
        written = len(content.data) + len(operation.inline)
        ends = [it.offset + it.length for it in operation.ranges]
        end = max(operation.size_min, operation.new_size, operation.offset + written, *ends)
        # The whole file counts against the quota, because the old content may stay as a version.
        if not self._user.may_defer(max(len(old) + written, end)):
            return None
        if (entry := self._defer(operation, content, locks)) is None:
            return None
        named = ns.NamedInode(number=entry.inode)
        inode = named.inode
        inode.size, inode.etag, inode.inline = entry.size, entry.etag, content.updated
        self._holder.cache.set_content(named, entry.size)
        return PinnedFile(self._reader, Layout(named, [], None), entry)

    def _defer(
        self, operation: _Kind, content: MemoryContent | None, locks: DelegatedLocks | None
    ) -> FileStat | None:
        def defer(cache: Cache) -> FileStat | None:
            lease = self._wait_for_turn(operation.inode)
            if lease is None or cache is not self._holder.cache:
                return None
            if locks is not None and not locks.is_local(operation.inode):
                return None
            kind, tick = operation.kind, self._holder.tick()
            chosen = editing.Chosen(
                operation.ctime_ns or time_ns(),
                lease.inode_next if kind in _CREATING else 0,
                f"{self._etag_prefix}-{tick:x}",
            )
            _set_times(operation, chosen)
            path, number, inode = editing.defer(cache, operation, chosen, content)
            operation.ClearField("lineage")
            deferred = operation.deferred
            deferred.ctime_ns, deferred.inode, deferred.etag = chosen
            lease.inode_next += bool(chosen.inode)
            if content is not None and content.has_filled:
                operation.inline = b""
                del operation.ranges[:]
                content.data = bytes(add_writes(operation, [FileWrite(0, content.updated)]))
            growth = inode.size if kind in (_UPDATE, _SYMLINK) else 0
            change = Deferred(operation, number, content.data if content else b"", growth)
            cache.steps[number] = lease.journal.add(change, content.updated if content else None)
            cache.changed_at[number] = tick
            return stat_at(path.decode(), number, inode, (content and content.etag) or "")

        has_lineage = operation.HasField("lineage")
        return self._reads.cached(defer, operation.lineage.position if has_lineage else None)

    def _wait_for_turn(self, inode: int) -> SubtreeLease | None:
        """Waits for journal room and synchronous changes. Returns the delegation if usable."""
        lease, sending = self._holder.lease, self._holder.sending
        if lease is None:
            return None
        journal = lease.journal

        def is_ready() -> bool:
            is_busy = journal.is_behind() or 0 in sending or inode in sending
            return not is_busy or lease.is_ending or journal.refusal is not None

        if not is_ready() and not self._changed.wait_for(is_ready, self._timeout_s):
            raise Unavailable(
                f"earlier changes could not be committed for {self._timeout_s:g} s: see "
                "`holdfast status`"
            )
        is_usable = lease.left_s() and lease.inode_next < lease.inode_end and not journal.refusal
        return lease if is_usable else None


def _set_times(operation: _Kind, chosen: editing.Chosen) -> None:
    """Sets a deferred change's times now. Otherwise the cluster would use the commit time."""
    update = operation.attributes
    if (chosen.inode or operation.kind == _UPDATE) and not update.HasField("mtime_ns"):
        update.mtime_ns = chosen.ctime_ns
    if chosen.inode and not update.HasField("atime_ns"):
        update.atime_ns = chosen.ctime_ns
