"""Builds a clone's next base, which is the state that its next merge is compared against."""

from __future__ import annotations

from holdfast_kvstore.namespace import objects
from holdfast_kvstore.namespace.editor import Editor
from holdfast_kvstore.namespace.tree import Node, Tree
from holdfast_metanode.commands.files.context import Batch
from holdfast_metanode.state.namespace import layers
from holdfast_metanode.state.namespace.change_paths import ChangePaths
from holdfast_metanode.state.namespace.rows import WritableRows
from holdfast_proto import namespace_pb2 as ns


class NextBase(Editor):
    """A layer on top of the clone's base. It has no usage, versions or change log.

    It allocates inode numbers from the clone's counter, which is beyond all those of the base.
    """

    def __init__(self, batch: Batch, layer: int, clone: ns.VolumeRecord) -> None:
        writer = batch.writer
        rows = WritableRows(writer, layers.stack_of(writer, layer), batch.slices, None)
        super().__init__(Tree(rows, clone), rows, batch.now_ms)
        self.tracks_inodes = True
        self._paths = ChangePaths(writer, layer, self.tree, rows)

    def record(self, kind: str, node: Node, source: str = "") -> None:
        self._paths.add(kind, node, source)

    def remove(self, path: bytes) -> None:
        """Removes a file, or a directory without its entries."""
        if (node := self.tree.exact(path)) is not None:
            objects.remove_object(self, node)
            self.record("delete", node)
