"""Resumes a listing in the middle of a key's versions, even if some were deleted meanwhile.

Deletes move versions. Deleting the current version makes the newest archived one current, and a
delete marker archives it again. A numbered version keeps its place in the order, so the last listed
id usually shows what is left to list. That fails for the null version, which has no fixed place. It
also fails after a rename, which can put an old number first. For such a key, the cursor ends in a
`_Position`.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from itertools import groupby
from typing import NamedTuple

from holdfast_kvstore.namespace.objects import find_object
from holdfast_kvstore.namespace.tree import Tree
from holdfast_metanode.state.namespace import versions
from holdfast_proto import namespace_pb2 as ns

_RANK_BYTES = 8
_TAIL = struct.Struct(">Q?")
"""The rest of a `_Position`, which follows an archive name in a cursor. Earlier releases ignore it,
and continue after that name."""


class _Position(NamedTuple):
    """Says which versions of a key are left to list."""

    rank: int
    """The versions of a lower rank than this remain to be listed."""
    listed: int = 0
    """The current version's number if it is below `rank` but has already been listed, or else 0."""
    is_null_left: bool = False

    def cursor(self, key: bytes) -> bytes:
        return versions.archive_name(key, self.rank) + _TAIL.pack(self.listed, self.is_null_left)


class _Key:
    def __init__(self, tree: Tree, key: bytes) -> None:
        current = find_object(tree, key)
        self.current = None if current is None else current.inode.version
        self.null_rank = versions.rank_of(tree, key, 0)
        self.newest_rank = _rank_below(tree, key, None)

    def behind(self, rank: int | None) -> _Position:
        """Returns the position after an archived version, or after the current one for None."""
        rank = self.newest_rank + 1 if rank is None else rank
        listed = self.current if self.current and self.current < rank else 0
        return _Position(rank, listed, 0 < self.null_rank < rank)

    def is_numbered_in_order(self) -> bool:
        return not self.null_rank and (self.current is None or self.current > self.newest_rank)


def behind(tree: Tree, name: bytes) -> bytes:
    """Returns the cursor that continues after a name in the tree or the archive."""
    key, separator, rank = name.partition(b"\0")
    if not tree.volume.versioning or (separator and len(rank) != _RANK_BYTES):
        return name
    return _Key(tree, key).behind(versions.rank_in(name) if rank else None).cursor(key)


def add_positions(tree: Tree, entries: Sequence[ns.NamedInode]) -> None:
    """Sets `position` on each entry of a page whose version id alone cannot resume a listing."""
    groups = [list(group) for _, group in groupby(entries, lambda entry: entry.path)]
    is_suspended = tree.volume.versioning == ns.VERSIONING_SUSPENDED
    for group in groups if tree.volume.versioning else ():
        if len(group) == 1 and group is not groups[0] and group is not groups[-1]:
            continue  # The entry is the only version of its key.
        key = group[0].path.encode()
        if (state := _Key(tree, key)).is_numbered_in_order():
            continue
        for entry in group:
            version = entry.inode.version
            rank = (version or entry.number) if entry.inode.archived_at_ms else None
            # A null version needs no position if it is the oldest, unless versioning is suspended:
            # a delete then makes a new null version, which is the newest.
            if version or is_suspended or _rank_below(tree, key, rank):
                entry.position = state.behind(rank).cursor(key)[len(key) + 1 :]


def resume(tree: Tree, query: ns.ReadOperation) -> bytes:
    """Returns the name after which a listing of versions continues."""
    key, _, rest = query.cursor.partition(b"\0")
    if len(rest) == _RANK_BYTES + _TAIL.size:
        rank = versions.rank_in(query.cursor[: -_TAIL.size])
        return _resume_at(tree, key, _Position(rank, *_TAIL.unpack(rest[_RANK_BYTES:])))
    if not query.HasField("version"):
        return query.cursor
    state = _Key(tree, key)
    if state.current == query.version:
        return key
    # Without a position, a null version is the oldest of its key.
    rank = query.version or state.null_rank
    return _resume_at(tree, key, _Position(rank, 0, bool(rank) and state.current == 0))


def _resume_at(tree: Tree, key: bytes, position: _Position) -> bytes:
    state, (rank, listed, is_null_left) = _Key(tree, key), position
    if listed and versions.find_archived(tree, key, listed):
        rank = min(rank, listed)
    # An unlisted version can have become current only if all listed ones were deleted.
    current = state.current
    is_left = current is not None and (listed != current < rank if current else is_null_left)
    if is_left and state.newest_rank < rank:
        return key[:-1] + bytes([key[-1] - 1]) + b"\xff" * 10  # This sorts just before the key.
    if is_null_left and _rank_below(tree, key, state.null_rank) < rank <= state.null_rank:
        rank = state.null_rank + 1
    return versions.archive_name(key, rank)


def _rank_below(tree: Tree, key: bytes, rank: int | None) -> int:
    """Returns the highest rank in the archive that is below `rank`, or 0 if there is none."""
    highest = versions.RANK_MAX if rank is None else max(rank - 1, 0)
    return next((each.rank for each in versions.archived_versions(tree, key, highest)), 0)
