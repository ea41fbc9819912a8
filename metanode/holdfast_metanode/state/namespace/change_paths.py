"""Copies the directory entries that lead to each change into the layer that has the change.

A comparison can then descend from the root to what differs, and skip all other names. Each entry is
copied once per layer, and the lowest layer needs none.
"""

from __future__ import annotations

from holdfast_kvstore.namespace.entries import entry_keys, find_entry
from holdfast_kvstore.namespace.tree import ROOT, Node, Tree, split
from holdfast_metanode.state.namespace.layers import get_layer, put_layer
from holdfast_metanode.state.namespace.locations import known_paths
from holdfast_metanode.state.namespace.rows import WritableRows
from holdfast_metanode.store.interface import Writer

_IN_PLACE = ("write", "attributes")


class ChangePaths:
    """Maintains the invariant of `LayerRecord.has_paths` for the top layer of `rows`."""

    def __init__(self, writer: Writer, layer: int, tree: Tree, rows: WritableRows) -> None:
        self._writer = writer
        self._layer = layer
        self._tree = tree
        self._rows = rows
        self._directories: set[bytes] = {b""}
        """The paths whose entries the layer is known to have."""

    def add(self, kind: str, node: Node, source: str) -> None:
        """Copies the entries that lead to a change. The arguments are those of the change log."""
        if source:
            if source.endswith("/"):
                self._directories = {b""}
            self._add_directory(split(source.encode())[0])
        if kind not in _IN_PLACE:
            self._add_name(node.path)
            return
        # Add the paths of all hard links of the file. `node.path` is the path that the writer knew,
        # and may no longer be one of them.
        paths = {node.path} if self._add_name(node.path) == node.number else set()
        if len(paths) < node.inode.links:
            paths.update(known_paths(self._tree, node.number))
            for path in paths:
                self._add_name(path)
        if len(paths) < node.inode.links:
            record = get_layer(self._writer, self._layer)
            record.has_paths = False
            put_layer(self._writer, self._layer, record)

    def _add_name(self, path: bytes) -> int | None:
        """Copies the entries along `path` into the layer. Returns its inode number, if any."""
        parent_path, name = split(path)
        self._add_directory(parent_path)
        if not name:
            return ROOT
        parent = self._tree.directory(parent_path)
        return None if parent is None else self._add_entry(parent, name)

    def _add_directory(self, path: bytes) -> None:
        if path in self._directories:
            return
        number: int | None = ROOT
        for name in path.split(b"/")[:-1]:
            number = number and self._add_entry(number, name + b"/")
        self._directories.add(path)

    def _add_entry(self, directory: int, name: bytes) -> int | None:
        for key in entry_keys(directory, name):
            self._rows.copy_up(key)
        return find_entry(self._rows, directory, name)
