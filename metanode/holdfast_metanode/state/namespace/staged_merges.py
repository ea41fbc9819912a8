"""Ends a merge that is staged in its origin's record. `commands.merges` begins and runs it."""

from __future__ import annotations

from holdfast_metanode.state.namespace import layers
from holdfast_metanode.state.namespace.editor import queue_orphans
from holdfast_metanode.store.interface import Writer
from holdfast_proto import namespace_pb2 as ns


def drop_merge(writer: Writer, origin: ns.VolumeRecord) -> None:
    """Leaves what a merge has staged, if any, to garbage collection. The caller stores `origin`."""
    if origin.HasField("merge"):
        merge = origin.merge
        held = merge.staged.layer, merge.staged.private_rows, merge.source_layer, merge.base_layer
        for layer in filter(None, held):
            layers.add_reference(writer, layer, -1)
        origin.ClearField("merge")
        queue_orphans(writer, origin)  # The orphan sweep was paused during the merge.
