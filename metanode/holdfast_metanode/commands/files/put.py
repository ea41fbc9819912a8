"""Creates or replaces a whole file."""

from __future__ import annotations

import stat

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.access import Action
from holdfast_metanode.commands.files import rules
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.permissions import creator_of
from holdfast_metanode.state.namespace.editor import new_inode
from holdfast_metanode.state.namespace.tree import FILE
from holdfast_proto import namespace_pb2 as ns


@declare(ns.WriteOperation.PUT, needs=(Action.CREATE,))
def put(batch: Batch, operation: ns.WriteOperation, result: ns.OperationResult) -> None:
    """The file gets a new inode, so other hard links keep the old content."""
    editor = batch.editor(operation.volume)
    _, replaced = rules.find_replaced(editor, operation)
    inode = new_inode(FILE, batch.now_ms)
    if operation.HasField("attributes"):
        rules.set_attributes(inode, operation.attributes)
    if inline := operation.inline:
        rules.check_inline(operation, 0)
        inode.inline, inode.size = inline, len(inline)
    elif operation.pieces:
        extents = batch.slices.extents_of(operation.pieces, operation.volume, 0)
        inode.extents, inode.size = rules.packed(extents), extents[-1].end
    rules.store_file(editor, operation, inode, replaced, result)


@declare(ns.WriteOperation.CREATE, needs=(Action.CREATE,))
def create(batch: Batch, operation: ns.WriteOperation, result: ns.OperationResult) -> None:
    """Creates an empty or special file, unless a file or directory has its name."""
    editor = batch.editor(operation.volume)
    rules.free_path(editor, operation)
    if operation.special not in (0, stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFCHR, stat.S_IFBLK):
        raise InvalidArgument(f"{operation.special:#o} is not the type of a special file")
    inode = new_inode(FILE, batch.now_ms)
    inode.special, inode.device, inode.edited = operation.special, operation.device, True
    inode.creator = creator_of(batch, operation)
    rules.set_attributes(inode, operation.attributes)
    rules.store_file(editor, operation, inode, None, result)
