"""Ends a merge that is staged in its origin's record. `commands.merges` begins and runs it."""

from __future__ import annotations

from holdfast_metanode.state.namespace import layers
from holdfast_metanode.state.namespace.editor import queue_orphans
from holdfast_metanode.store.interface import Writer
from holdfast_proto import namespace_pb2 as ns


def staged_layers(origin: ns.VolumeRecord) -> list[int]:
    """Returns the layers on which a merge into `origin` holds a reference."""
    merge = origin.merge
    found = merge.staged.layer, merge.staged.private_rows, merge.clone_layer, merge.base_layer
    return list(filter(None, found))


def drop_merge(writer: Writer, origin: ns.VolumeRecord) -> None:
    """Leaves what a merge has staged, if any, to garbage collection. The caller stores `origin`."""
    if origin.HasField("merge"):
        for layer in staged_layers(origin):
            layers.add_reference(writer, layer, -1)
        origin.ClearField("merge")
        queue_orphans(writer, origin)  # The orphan sweep was paused during the merge.
