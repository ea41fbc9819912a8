"""Finds the paths of an inode from the locations that it and its directories store."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_kvstore.namespace.entries import find_entry
from holdfast_kvstore.namespace.tree import ROOT, Tree, inode_key
from holdfast_kvstore.objects.limits import STORED_PATH_BYTES_MAX
from holdfast_proto import namespace_pb2 as ns


def known_paths(tree: Tree, number: int, *related: Tree) -> Iterator[bytes]:
    """Yields verified paths of an inode. It may miss some paths, or all of them.

    An inode that has not moved stores no location. If it has moved in one of the `related` states
    of the volume, its location in that state shows where it came from.
    """
    for start in _entries(tree, number, related):
        parent, path = start
        while parent != ROOT and len(path) <= STORED_PATH_BYTES_MAX:
            if (entry := next(_entries(tree, parent, related), None)) is None:
                break
            parent, path = entry[0], entry[1] + path
        if parent == ROOT:
            yield path


def _entries(tree: Tree, number: int, related: tuple[Tree, ...]) -> Iterator[tuple[int, bytes]]:
    seen = {(0, b"")}
    for source in (tree, *related):
        tree.lookups += 2
        inode = source.unsaved.get(number)
        inode = inode or ns.Inode.FromString(source.rows.get(inode_key(number)) or b"")
        for location in (inode.location, *inode.location.others):
            entry = location.parent, location.name
            if entry not in seen and find_entry(tree.rows, *entry) == number:
                yield entry
            seen.add(entry)
