"""Copies a file without moving its data: both files refer to the same slices."""

from __future__ import annotations

from holdfast_kvstore.errors import ConditionFailed, Unsupported
from holdfast_kvstore.namespace import links, rules
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.editor import new_inode
from holdfast_kvstore.namespace.objects import as_file
from holdfast_kvstore.namespace.translation import copied_source
from holdfast_kvstore.namespace.tree import FILE, SYMLINK
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import encode_literal, shortened
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.permissions import link_limit
from holdfast_metanode.commands.files.rules import describe, keep_permissions, new_file
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.versions import find_version
from holdfast_metanode.state.sites.residency import check_copy
from holdfast_proto import namespace_pb2 as ns


@declare(
    ops.Copy,
    lambda m, t, c: ops.Copy(t, c, copied_source(m, t), m.attributes, m.etag),
    needs=(Action.CREATE,),
    source_needs=(Action.READ,),
    makes_version=True,
)
def copy(batch: Batch, operation: ops.Copy, result: ns.OperationResult) -> None:
    """Copies a file. A copied object gets none of its source's attributes."""
    editor, source = batch.editor(operation.target.volume), find_source(batch, operation)
    _, replaced = rules.find_replaced(editor, operation.target)
    if operation.target.as_object:
        inode = new_file(editor, operation.target, replaced)
    else:
        inode = new_inode(source.kind, batch.now_ms)
    for field in ("size", "target", "inline", "extents"):
        setattr(inode, field, getattr(source, field))
    if not operation.target.as_object:
        inode.mode, inode.uid, inode.gid = source.mode, source.uid, source.gid
        if source.kind == FILE:
            keep_permissions(editor, inode, replaced)
        for field in ("metadata", "tags", "xattrs"):
            getattr(inode, field).update(getattr(source, field))
    rules.set_attributes(inode, operation.attributes)
    limits = []
    if source.kind == SYMLINK and editor.confines_links:
        tree = batch.tree(operation.source.volume)
        link = tree.find_file(operation.source.path.encode())
        limits = [links.limit_of(tree, link), link_limit(batch, operation.target)]
    node = rules.store_file(editor, operation.target, operation.etag, inode, replaced)
    describe(editor.tree, operation.target, node, result)
    links.confine(editor, node, *limits)


def find_source(batch: Batch, operation: ops.FromSource) -> ns.Inode:
    """Returns the inode to copy. It may be in a snapshot or in a volume of equal redundancy."""
    target = batch.editor(operation.target.volume).volume
    tree = batch.tree(operation.source.volume)
    check_copy(batch.writer, tree.volume, target)
    is_other = batch.change.hot.rules.refuses_vain_changes and tree.volume.id != target.id
    if is_other and catalog.is_importing(batch.writer, tree.volume):
        raise catalog.unfinished_import(tree.volume)
    path = encode_literal(operation.source.path)
    if operation.target.as_object:
        source = as_file(find_version(tree, path, operation.source.version).inode)
    else:
        source = tree.find_file(path).inode
    if operation.source.etag not in ("", source.etag):
        raise ConditionFailed(
            f"the source {shortened(operation.source.path)} has changed",
            reason=Reason.SOURCE_CHANGED,
            etag=source.etag,
        )
    if source.extents and tree.volume.redundancy != target.redundancy:
        raise Unsupported(
            f"volumes of redundancy {tree.volume.redundancy} and {target.redundancy} cannot share "
            "data: read the file and write it again"
        )
    return source
