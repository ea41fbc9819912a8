"""Changes the mode, owner, times, metadata, tags or extended attributes of a file or directory."""

from __future__ import annotations

from holdfast_kvstore.objects.access import Action
from holdfast_metanode.commands.files import operations as ops
from holdfast_metanode.commands.files import rules
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_proto import namespace_pb2 as ns


@declare(
    ops.SetAttributes, lambda m, t, c: ops.SetAttributes(t, c, m.attributes), needs=(Action.WRITE,)
)
def set_attributes(batch: Batch, operation: ops.SetAttributes, result: ns.OperationResult) -> None:
    """The ETag stays, because it identifies the content."""
    editor = batch.editor(operation.target.volume)
    node = rules.find_target(editor.tree, operation.target)
    inode = node.inode
    rules.set_attributes(inode, operation.attributes)
    inode.ctime_ns = batch.now_ms * 1_000_000
    editor.update(node.number, inode)
    editor.tree.lookups += len(inode.extents) >> 12
    rules.describe(editor.tree, operation.target, node, result)
    if not inode.archived_at_ms:
        editor.log.append("attributes", node)
