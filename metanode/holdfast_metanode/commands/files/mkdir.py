"""Creates a directory that stays when it is empty, and its missing parents."""

from __future__ import annotations

from holdfast_kvstore.errors import AlreadyExists
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import encode_literal
from holdfast_metanode.commands.files import operations as ops
from holdfast_metanode.commands.files import rules
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.permissions import creator_of
from holdfast_metanode.state.namespace.editor import new_inode
from holdfast_metanode.state.namespace.tree import DIRECTORY, is_directory_path, split
from holdfast_proto import namespace_pb2 as ns


@declare(ops.Mkdir, lambda m, t, c: ops.Mkdir(t, c, m.attributes), needs=(Action.CREATE,))
def mkdir(batch: Batch, operation: ops.Mkdir, result: ns.OperationResult) -> None:
    """Without `if_absent`, an existing directory is accepted, and stops being implicit.

    A path without the final "/" is refused if a file has it.
    """
    editor = batch.editor(operation.target.volume)
    path = encode_literal(operation.target.path)
    if not is_directory_path(path):
        if (file := editor.tree.exact(path)) is not None:
            raise AlreadyExists(f"{file.quoted} already exists, and is not a directory")
        path = encode_literal(operation.target.path + "/")
    node = editor.tree.exact(path)
    rules.check_conditions(operation.target, node)
    if node is None:
        inode = new_inode(DIRECTORY, batch.now_ms)
        inode.creator = creator_of(batch, operation.target)
        rules.set_attributes(inode, operation.attributes)
        existing, _ = editor.tree.deepest_directory(path)
        editor.charge(0, path.count(b"/", len(existing)))
        editor.make_directories(split(path)[0], implicit=False)
        node = editor.create(path, inode)
        editor.log.append("mkdir", node)
    elif node.inode.implicit:
        editor.charge(0, 1)
        node.inode.implicit = False
        editor.update(node.number, node.inode)
        editor.log.append("mkdir", node)
    node.describe(result.entry)
