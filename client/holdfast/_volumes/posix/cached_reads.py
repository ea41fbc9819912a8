"""Answers reads from the cache, and fetches what it lacks."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import TypeVar

from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.data.reading import Reader
from holdfast._volumes.data.writing import Writer
from holdfast._volumes.posix.cache import LISTED_MAX, Cache
from holdfast._volumes.posix.cached_rows import Directory, MissError, UncachedError
from holdfast._volumes.posix.lease_holder import SubtreeLeaseHolder
from holdfast._volumes.posix.values import (
    AnyFile,
    AnyName,
    EntryRef,
    FileRef,
    FileStat,
    NameRef,
    address,
    stat_at,
    stat_of,
)
from holdfast._volumes.slice_leases import now_s
from holdfast.errors import NotFound
from holdfast_kvstore.namespace.tree import FILE, Node
from holdfast_kvstore.objects.names import encode_literal
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns

T = TypeVar("T")
_Read = ns.ReadOperation
_ENTRIES_PER_MISS = 32
"""One cache miss costs about as much as listing this many entries. A whole directory is fetched
once its misses have cost as much as listing it."""
_ATTEMPTS_MAX = 1_000
"""The most cache fills for one lookup. In practice no path has that many components."""


class CachedReads:
    """The reads of `CachedPosix`. Thread-safe."""

    def __init__(self, reader: Reader, writer: Writer, holder: SubtreeLeaseHolder) -> None:
        self._reader, self._holder, self._changed = reader, holder, holder.changed
        self._namespace, self._volume = writer.namespace, writer.volume.id

    def stat(self, file: AnyFile | AnyName) -> FileStat:
        node, is_trusted, since = self._find(file)
        if node is not None and is_trusted:
            return stat_at(node.path.decode(), node.number, node.inode)
        entry = self._ask(_Read.STAT, file, node)
        self._trust(node, entry, since)
        return stat_of(entry)

    def cached_stat(self, file: AnyFile) -> FileStat | None:
        """Like `stat`, but returns None unless the cache can answer under a subtree lease."""
        try:
            node, is_trusted, _ = self._find(file)
        except NotFound:  # The cluster can still lock a file that is deleted.
            return None
        return stat_at(node.path.decode(), node.number, node.inode) if node and is_trusted else None

    def open(self, file: AnyFile | AnyName) -> PinnedFile[FileStat]:
        began_s, cache = now_s(), self._holder.cache
        node, is_trusted, since = self._find(file)
        if node is not None and is_trusted:
            path, number, inode = node
            content = self._holder.cache.contents.get(number)
            if not inode.size or inode.kind != FILE:
                content = ns.NamedInode(inode=ns.Inode(etag=inode.etag))
            if content is not None and content.inode.etag == inode.etag:
                layout = self._reader.layout_of(content, began_s)
                return PinnedFile(self._reader, layout, stat_at(path.decode(), number, inode))
        entry = self._ask(_Read.OPEN, file, node)
        if self._trust(node, entry, since):
            cache.set_content(entry, entry.ByteSize())
        return PinnedFile(self._reader, self._reader.layout_of(entry, began_s), stat_of(entry))

    def listing(self, directory: AnyFile, cursor: bytes) -> list[FileStat] | None:
        """Returns all entries after a cursor, or None if the cluster must be asked."""
        return self._on_file(directory, lambda cache: cache.listing(directory, cursor))

    def direct(self, file: AnyFile | AnyName) -> AbstractContextManager[None]:
        """Wraps a read from the cluster, and first waits for the journal to be committed.

        If the journal is blocked by a quota and has no change of this file, the read goes ahead. A
        listing then lacks the uncommitted names, but no file shows outdated content.
        """
        read = FileRef(file.path, 0 if isinstance(file, NameRef) else file.inode)
        return self._holder.direct(is_apart=lambda it: not it.concerns(read, is_tree=False))

    def cached(self, use: Callable[[Cache], T], position: int | None) -> T | None:
        """Calls `use` under the lock, filling cache misses. Returns None if the cache cannot serve.

        `position` is `EntryRef.position`, if the call has an `EntryRef`. A stale path then gives
        None instead of an error, because the cluster may find the inode at another path.
        """
        holder = self._holder
        for _ in range(_ATTEMPTS_MAX):
            if (lease := holder.valid()) is None:
                return None
            with self._changed:
                if lease.is_ending or (position is not None and position < lease.reset_position):
                    return None
                cache, since = holder.cache, holder.tick()
                try:
                    return use(cache)
                except UncachedError:
                    return None
                except NotFound as error:
                    if position is None or error.reason is not Reason.STALE:
                        raise
                    return None
                except MissError as error:
                    directory, name = error.directory, error.name
                if 0 in holder.sending:
                    return None
                name = b"" if directory is None or _is_due(cache, directory) else name
                place = cache.place_of(directory, name) if directory else FileRef(cache.prefix)
            if not self._fill(cache, directory, name, place, since):
                return None
        return None

    def _on_file(self, file: AnyFile | AnyName, use: Callable[[Cache], T]) -> T | None:
        encode_literal(file.path)
        is_by_number = not isinstance(file, NameRef) and file.by_number
        if is_by_number or not file.path.startswith(self._holder.cache.prefix):
            return None
        return self.cached(use, file.position if isinstance(file, EntryRef) else None)

    def _find(self, file: AnyFile | AnyName) -> tuple[Node | None, bool, int]:
        """Returns the cached inode, whether it can be trusted, and the current logical time."""

        def find(cache: Cache) -> tuple[Node, bool, int]:
            return (node := cache.find(file)), cache.is_trusted(node), self._holder.tick()

        return self._on_file(file, find) or (None, False, 0)

    def _fill(
        self,
        cache: Cache,
        directory: Directory | None,
        name: bytes,
        place: FileRef | NameRef,
        since: int,
    ) -> bool:
        """Fills one miss. Returns False if a change overlapped the read, or the path is stale."""
        holder, is_whole = self._holder, directory is not None and not name
        query = self._query(_Read.LIST if is_whole else _Read.STAT, place)
        entries: list[ns.NamedInode] = []
        try:
            with holder.direct(0):
                if is_whole:
                    entries = [it for page in self._namespace.pages(query) for it in page.entries]
                else:
                    entries = [self._namespace.read(query).entry]
        except NotFound as error:
            if error.reason is not None or directory is None:
                return False
        with self._changed:
            if 0 in holder.sending or holder.fills_outdated_at > since:
                return False
            if directory is None:
                cache.add_top(entries[0])
            elif is_whole:
                cache.add_listing(directory, entries)
            else:
                cache.add_name(directory, name, entries[0] if entries else None)
        return True

    def _ask(
        self, kind: _Read.Kind.ValueType, file: AnyFile | AnyName, node: Node | None
    ) -> ns.NamedInode:
        """Reads an entry from the cluster. For a cached inode, it waits only for that inode's
        deferred changes, unless the path turns out to depend on a deferred rename."""
        holder = self._holder
        if node is not None and holder.lease is not None:
            query = self._query(kind, file)
            query.path, query.inode, query.parent = node.path.decode(), node.number, 0
            if query.HasField("lineage"):
                del query.lineage.directories[:]
            try:
                with holder.direct(holder.cache.steps.get(node.number, 0)):
                    return self._namespace.read(query).entry
            except NotFound as error:
                if error.reason is not Reason.STALE:
                    raise
        with self.direct(file):
            return self._namespace.read(self._query(kind, file)).entry

    def _query(self, kind: _Read.Kind.ValueType, file: AnyFile | AnyName) -> ns.ReadOperation:
        address(query := _Read(kind=kind, volume=self._volume), file)
        return query

    def _trust(self, node: Node | None, entry: ns.NamedInode, since: int) -> bool:
        """Refreshes the cached inode from `entry` if safe. Returns whether it is now trusted."""
        with self._changed:
            cache, number = self._holder.cache, entry.number
            if node is None or node.number != number or self._holder.cache.made_at > since:
                return False
            if cache.changed_at.get(number, 0) > since or number in self._holder.sending:
                return False
            if number in cache.rows.inodes and not cache.is_trusted(node):
                cache.set_inode(entry, has_limit=True)
            return cache.is_trusted(node)


def _is_due(cache: Cache, directory: Directory) -> bool:
    """Counts a miss, and returns whether the directory should now be fetched whole."""
    directory.misses += 1
    size = cache.tree.inode(directory.number).size
    return size <= min(LISTED_MAX, _ENTRIES_PER_MISS * directory.misses)
