"""Creates or replaces a whole file."""

from __future__ import annotations

import stat

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.access import Action
from holdfast_metanode.commands.files import operations as ops
from holdfast_metanode.commands.files import rules
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.permissions import creator_of
from holdfast_metanode.state.namespace.editor import new_inode
from holdfast_metanode.state.namespace.tree import FILE
from holdfast_proto import namespace_pb2 as ns


def _read_put(message: ns.WriteOperation, target: ops.Target, context: ops.Context) -> ops.Put:
    attributes = message.attributes if message.HasField("attributes") else None
    return ops.Put(
        target, context, ops.Data(message.inline, message.pieces), attributes, message.etag
    )


@declare(ops.Put, _read_put, needs=(Action.CREATE,), makes_version=True)
def put(batch: Batch, operation: ops.Put, result: ns.OperationResult) -> None:
    """The file gets a new inode, so other hard links keep the old content."""
    target, data = operation.target, operation.data
    editor = batch.editor(target.volume)
    _, replaced = rules.find_replaced(editor, target)
    inode = new_inode(FILE, batch.now_ms)
    if operation.attributes is not None:
        rules.set_attributes(inode, operation.attributes)
    if editor.granted_inode:  # It stands for a mount's `create` and its first `update`.
        inode.edited = True
    if inline := data.inline:
        rules.check_inline(data, 0)
        inode.inline, inode.size = inline, len(inline)
    elif data.pieces:
        extents = batch.slices.extents_of(data.pieces, target.volume, 0)
        inode.extents, inode.size = rules.packed(extents), extents[-1].end
    rules.store_file(editor, target, operation.etag, inode, replaced, result)


@declare(
    ops.Create,
    lambda m, t, c: ops.Create(t, c, m.attributes, m.etag, m.special, m.device),
    needs=(Action.CREATE,),
    makes_version=True,
)
def create(batch: Batch, operation: ops.Create, result: ns.OperationResult) -> None:
    """Creates an empty or special file, unless a file or directory has its name."""
    editor = batch.editor(operation.target.volume)
    rules.free_path(editor, operation.target)
    if operation.special not in (0, stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFCHR, stat.S_IFBLK):
        raise InvalidArgument(f"{operation.special:#o} is not the type of a special file")
    inode = new_inode(FILE, batch.now_ms)
    inode.special, inode.device, inode.edited = operation.special, operation.device, True
    inode.creator = creator_of(batch, operation.target)
    rules.set_attributes(inode, operation.attributes)
    rules.store_file(editor, operation.target, operation.etag, inode, None, result)
