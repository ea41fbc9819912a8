"""Creates or replaces a whole file."""

from __future__ import annotations

from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace import rules
from holdfast_kvstore.objects.access import Action
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.rules import describe_new, new_file, packed
from holdfast_proto import namespace_pb2 as ns


def _read_put(message: ns.WriteOperation, target: ops.Target, context: ops.Context) -> ops.Put:
    attributes = message.attributes if message.HasField("attributes") else None
    return ops.Put(
        target, context, ops.Data(message.inline, message.pieces), attributes, message.etag
    )


@declare(ops.Put, _read_put, needs=(Action.CREATE,), makes_version=True)
def put(batch: Batch, operation: ops.Put, result: ns.OperationResult) -> None:
    """Writes a whole file. It gets a new inode, so other hard links keep the old content."""
    target, data = operation.target, operation.data
    editor = batch.editor(target.volume)
    _, replaced = rules.find_replaced(editor, target)
    inode = new_file(editor, target, replaced)
    if operation.attributes is not None:
        rules.set_attributes(inode, operation.attributes)
    if editor.granted_inode:  # A mount has merged its deferred `create` and `update` into this put.
        inode.edited = True
    if inline := data.inline:
        rules.check_inline(data, 0)
        inode.inline, inode.size = inline, len(inline)
    elif data.pieces:
        extents = batch.slices.extents_of(data.pieces, target.volume, 0)
        inode.extents, inode.size = packed(extents), extents[-1].end
    node = rules.store_file(editor, target, operation.etag, inode, replaced)
    describe_new(editor, target, node, replaced, result)
