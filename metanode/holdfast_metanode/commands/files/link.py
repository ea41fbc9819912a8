"""Creates hard and symbolic links. Neither replaces an existing file."""

from __future__ import annotations

from holdfast_kvstore.errors import InvalidArgument, QuotaExceeded
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.limits import LINKS_MAX, TARGET_BYTES_MAX
from holdfast_kvstore.objects.names import encode_literal
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.commands.files import operations as ops
from holdfast_metanode.commands.files import rules
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.permissions import creator_of, link_limit
from holdfast_metanode.commands.files.translation import moved_source
from holdfast_metanode.state.namespace import links, objects
from holdfast_metanode.state.namespace.editor import new_inode
from holdfast_metanode.state.namespace.tree import SYMLINK, Node
from holdfast_proto import namespace_pb2 as ns


# The new name can be read and written, so the key must be allowed both at the old one.
@declare(
    ops.Link,
    lambda m, t, c: ops.Link(t, c, moved_source(m)),
    needs=(Action.CREATE,),
    source_needs=(Action.READ, Action.WRITE),
)
def link(batch: Batch, operation: ops.Link, result: ns.OperationResult) -> None:
    """Gives a file another name."""
    editor = batch.editor(operation.target.volume)
    if operation.source.inode:
        editor.tree.find_guarded(encode_literal(operation.source.path), operation.source.inode)
    source = editor.tree.find_file(encode_literal(operation.source.path))
    path, inode = rules.free_path(editor, operation.target), source.inode
    if inode.links >= LINKS_MAX:
        raise QuotaExceeded(
            f"{source.quoted} has {LINKS_MAX} hard links, which is the limit",
            reason=Reason.TOO_MANY_LINKS,
        )
    editor.charge(0, 1)
    inode.links += 1
    inode.ctime_ns = batch.now_ms * 1_000_000
    objects.note_move(editor, inode)
    editor.update(source.number, inode)
    editor.attach(path, source.number)
    editor.tree.lookups += len(inode.extents) >> 12
    node = Node(path, source.number, inode)
    if inode.kind == SYMLINK and editor.confines_links:
        limits = links.limit_of(editor.tree, source), link_limit(batch, operation.target)
        links.confine(editor, node, *limits)
    node.describe(result.entry)
    editor.log.append("put", node)


@declare(
    ops.Symlink,
    lambda m, t, c: ops.Symlink(t, c, m.source, m.attributes, m.etag),
    needs=(Action.CREATE,),
    makes_version=True,
)
def symlink(batch: Batch, operation: ops.Symlink, result: ns.OperationResult) -> None:
    """The target is only text. Whoever follows the link needs access to it, as its maker does."""
    editor = batch.editor(operation.target.volume)
    rules.free_path(editor, operation.target)
    target = operation.link_target.encode()
    if not 0 < len(target) <= TARGET_BYTES_MAX or 0 in target:
        raise InvalidArgument(
            f"a symbolic link's target must have 1 to {TARGET_BYTES_MAX} bytes, none of them NUL"
        )
    inode = new_inode(SYMLINK, batch.now_ms)
    inode.target, inode.size = operation.link_target, len(target)
    rules.set_attributes(inode, operation.attributes)
    inode.creator = creator_of(batch, operation.target)
    node = rules.store_file(editor, operation.target, operation.etag, inode, None, result)
    if editor.confines_links:
        links.confine(editor, node, link_limit(batch, operation.target))
