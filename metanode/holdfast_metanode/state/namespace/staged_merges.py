"""Ends a merge that is staged in its target's record. `commands.merges` begins and runs it."""

from __future__ import annotations

from holdfast_metanode.state.namespace import layers
from holdfast_metanode.state.namespace.editor import queue_orphans
from holdfast_metanode.store.interface import Writer
from holdfast_proto import namespace_pb2 as ns


def drop_merge(writer: Writer, target: ns.VolumeRecord) -> None:
    """Leaves what a merge has staged, if any, to garbage collection. The caller stores `target`."""
    if target.HasField("merge"):
        merge = target.merge
        held = merge.staged.layer, merge.staged.private_rows, merge.clone_layer, merge.base_layer
        for layer in filter(None, held):
            layers.add_reference(writer, layer, -1)
        target.ClearField("merge")
        queue_orphans(writer, target)  # The orphan sweep was paused during the merge.
