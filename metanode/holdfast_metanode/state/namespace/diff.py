"""Compares two states of a volume, in the order of the paths.

It walks both trees at once. In a directory that both states have, it looks only at the names in the
layers that they do not share. `change_paths` ensures that those layers have every name that leads
to a change. If a layer lacks `has_paths`, it reads all names, with the same result.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from itertools import groupby, islice
from operator import itemgetter
from typing import NamedTuple

from holdfast_kvstore.namespace.entries import find_entry, scan_entries
from holdfast_kvstore.namespace.tree import Node, Tree, inode_key, split
from holdfast_kvstore.objects.diff_cursors import DISPLACED, PRESENT
from holdfast_metanode.state.namespace.comparison import changed_fields, listed
from holdfast_metanode.state.namespace.layers import tree_of, unshared_layers
from holdfast_metanode.state.namespace.locations import known_paths
from holdfast_metanode.state.namespace.rows import Rows
from holdfast_metanode.state.namespace.selection import END, Selection
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns

_SAMPLED_NAMES = 16
"""A directory is a new version of another if one of its first names was in that one too."""


class Difference(NamedTuple):
    """The nodes that two states have at one place. Each node has its path in its own state."""

    path: bytes
    """The path in the later state. A deleted file has the path that it would have there."""
    before: Node | None
    after: Node | None
    is_renamed: bool = False


class _UnsharedNames(Rows):
    """Scans deleted rows as if they were present, because their names differ too."""

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return ((key, b"\1") for key, _ in (super().scan(prefix, start) if self.depth else ()))


class Diff:
    """Compares two layers within one transaction. Nothing may write to them meanwhile.

    Args:
        volume: The volume to name in errors.
        finds_renames: If False, each path is compared only with the same path.
        sees_backups: Whether what has moved aside for a new version of itself counts as a copy, as
            when an editor saves with a backup. Otherwise it counts as renamed.
    """

    def __init__(
        self,
        reader: Reader,
        volume: ns.VolumeRecord,
        layers: tuple[int, int],
        selection: Selection,
        *,
        finds_renames: bool,
        sees_backups: bool = False,
    ) -> None:
        self._sees_backups = sees_backups
        self._before, self._after = (tree_of(reader, it, volume) for it in layers)
        unshared, shared = unshared_layers(reader, layers)
        self.is_related = bool(shared)
        """Whether both states come from one volume."""
        self._shared = tree_of(reader, shared, volume).rows if shared and finds_renames else None
        self._unshared = None
        if all(record.has_paths for record in unshared):
            self._unshared = _UnsharedNames(reader, [record.rows for record in unshared])
        self._selection = selection
        self._names_read = 0
        self.left_behind: tuple[bytes, bytes] | None = None
        """The old and new path of a rename of which only the old path is selected."""
        self.brought_in: tuple[bytes, bytes] | None = None
        """Likewise, of a rename of which only the new path is selected."""
        self.skipped: list[bytes] = []
        """The paths that may differ, and that the selection skips."""

    @property
    def work(self) -> int:
        depth = max(self._before.rows.depth, self._after.rows.depth)
        lookups = self._before.lookups + self._after.lookups
        return self._names_read + lookups * (1 + depth // 8)

    def walk(
        self, cursor: bytes = b"", *, enters_deleted: bool = True
    ) -> Iterator[tuple[bytes, Difference | None]]:
        """Yields the position of each name examined after `cursor`, and its difference or None."""
        before, after = (tree.exact(b"") for tree in (self._before, self._after))
        pending = [self._children(Difference(b"", before, after), b"", cursor)]
        while pending:
            if (step := next(pending[-1], None)) is None:
                pending.pop()
                continue
            position, pair, rest = step
            if self._selection.skips(pair.path):
                if rest is None:
                    self.skipped += [pair.path] if pair.before or pair.after else []
                    yield position, None
                continue
            if rest is None:
                yield position, self._difference(pair)
            if pair.path.endswith(b"/") and (pair.after or (pair.before and enters_deleted)):
                pending.append(self._children(pair, position, rest or b""))

    def _difference(self, pair: Difference) -> Difference | None:
        if pair.is_renamed:
            return pair
        before, after = listed(pair.before), listed(pair.after)
        if not (before or after) or not self._selection.includes(pair.path):
            return None
        if before and after and not changed_fields(before.inode, after.inode):
            return None
        return Difference(pair.path, before, after)

    def _children(
        self, directory: Difference, position: bytes, cursor: bytes
    ) -> Iterator[tuple[bytes, Difference, bytes | None]]:
        """Yields each entry of a directory with its position and difference. The entry at which
        `cursor` continues also gets the rest of `cursor`, and all others get None."""
        head = cursor[: cursor.find(b"/") + 1 or None]
        start = head[1:], head[:1]
        for stem in self._selection.stems(directory.path):
            for name, numbers in self._names(directory, max(stem.removesuffix(END), start[0])):
                if not (name + END).startswith(stem):
                    break
                self._names_read += 1
                for order, pair in self._pairs(directory, name, numbers):
                    if (name, order) >= start:
                        rest = cursor[len(head) :] if (name, order) == start else None
                        yield position + order + name, pair, rest

    def _names(self, directory: Difference, start: bytes) -> Iterator[tuple[bytes, list[int]]]:
        """Yields the names that may differ, each with its inode number in both states, or 0."""
        before, after = directory.before, directory.after
        sides = [(self._before, before), (self._after, after)]
        if self._unshared is not None and before and after and before.number == after.number:
            self._names_read += self._unshared.depth
            for name, _ in scan_entries(self._unshared, after.number, start):
                yield name, [find_entry(tree.rows, after.number, name) or 0 for tree, _ in sides]
            return
        scans = [_scan(tree, node, start, side) for side, (tree, node) in enumerate(sides) if node]
        for name, found in groupby(heapq.merge(*scans), itemgetter(0)):
            numbers = [0, 0]
            for _, side, number in found:
                numbers[side] = number
            yield name, numbers

    def _pairs(
        self, directory: Difference, name: bytes, numbers: list[int]
    ) -> Iterator[tuple[bytes, Difference]]:
        path, (old, new) = directory.path + name, numbers
        before = after = None
        if old and directory.before and (old == new or self._old_path(old) is None):
            before = Node(directory.before.path + name, old, self._before.inode(old))
        if new:
            after = Node(path, new, self._after.inode(new))
        source = self._old_path(new) if new and new != old else None
        if source is None:
            yield PRESENT, Difference(path, before, after)
            return
        if before is not None:
            yield DISPLACED, Difference(path, before, None)
        yield PRESENT, Difference(path, Node(source, new, self._before.inode(new)), after, True)

    def _old_path(self, number: int) -> bytes | None:
        """Returns the old path of an inode that was renamed within the selection, or None.

        Only inodes of the shared layers count, as two clones may give new inodes the same number.
        """
        key, trees = inode_key(number), (self._before, self._after)
        if self._shared is None or self._shared.get(key) is None:
            return None
        if any(it.rows.get(key) is None or it.inode(number).links != 1 for it in trees):
            return None
        old, new = (
            next(known_paths(tree, number, other), b"") for tree, other in (trees, trees[::-1])
        )
        if old and self._sees_backups and self._has_successor(old, number):
            return None
        if old and new and self._selection.reaches(old) and not self._selection.reaches(new):
            self.left_behind = old, new
        if old and new and self._selection.includes(new) and not self._selection.reaches(old):
            self.brought_in = old, new
        if not all(path and self._selection.includes(path) for path in (old, new)):
            return None
        # An earlier merge of only the new path may have put a copy of the file there. In that case,
        # do not report a rename.
        present = self._before.exact(new)
        return None if present and self._shared.get(inode_key(present.number)) is None else old

    def _has_successor(self, old: bytes, number: int) -> bool:
        """Returns whether the later state has a new version where an inode used to be."""
        directory, name = split(old)
        other = find_entry(self._after.rows, self._before.directory(directory) or 0, name)
        self._after.lookups += 1
        if other in (None, number) or not name.endswith(b"/"):
            return other not in (None, number)
        entries = islice(scan_entries(self._after.rows, other or 0, b""), _SAMPLED_NAMES)
        self._after.lookups += _SAMPLED_NAMES
        return any(find_entry(self._before.rows, number, it) for it, found in entries if found)


def _scan(tree: Tree, directory: Node, start: bytes, side: int) -> Iterator[tuple[bytes, int, int]]:
    tree.lookups += 1
    return (
        (name, side, number) for name, number in scan_entries(tree.rows, directory.number, start)
    )
