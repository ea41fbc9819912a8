"""Stores a file that was changed in place."""

from __future__ import annotations

from holdfast_kvstore.objects import extents as layout
from holdfast_metanode.commands.files import rules
from holdfast_metanode.state.namespace import catalog, versions
from holdfast_metanode.state.namespace.editor import Editor
from holdfast_metanode.state.namespace.extent_pages import END, is_paged
from holdfast_metanode.state.namespace.extent_tree import ExtentTree
from holdfast_metanode.state.namespace.tree import Node
from holdfast_proto import namespace_pb2 as ns

_REPORTED_BYTES_MIN, _REPORTED_BYTES_MAX = 512 << 10, 1 << 30


def store_content(
    editor: Editor,
    node: Node,
    extents: ExtentTree,
    size: int,
    result: ns.OperationResult,
    attributes: ns.AttributeUpdate | None = None,
    is_rewritten: bool = False,
) -> None:
    """Stores a file that was changed in place. Raises before it changes anything.

    With versioning, the old content stays if it was put as a whole, or if none of it is left.
    """
    inode = node.inode
    set_extents(editor, inode, extents)
    _advise_compaction(inode, extents, result)
    inode.mtime_ns = inode.ctime_ns = editor.now_ms * 1_000_000
    if attributes is not None:
        rules.set_attributes(inode, attributes)
    old = None
    if editor.volume.versioning and (not inode.edited or (is_rewritten and inode.size)):
        old = node._replace(inode=editor.tree.inode(node.number))
    retained = versions.is_retained(editor, old)
    catalog.check_quotas(
        editor.volume, editor.usage, size - (0 if retained else inode.size), retained
    )
    editor.count(size - inode.size, 0)
    inode.version = versions.begin_version(editor, node.path, old)
    inode.size, inode.edited = size, True
    inode.hole_bytes = max(0, size - len(inode.inline) - extents.stored_bytes)
    inode.etag, inode.stored_at_ms = editor.log.next_etag(), editor.now_ms
    editor.update(node.number, inode)
    node.describe(result.entry)
    editor.tree.lookups += extents.loaded // 4
    editor.log.append("write", node)


def set_extents(editor: Editor, inode: ns.Inode, extents: ExtentTree) -> None:
    """Changes only `inode`, which the caller then stores. Raises InvalidArgument."""
    inode.extents = extents.pack(editor.slices.pages, editor.volume.tenant_number)
    is_counted = is_paged(inode.extents)
    inode.replaced_bytes = inode.replaced_bytes + extents.dropped_bytes if is_counted else 0


def _advise_compaction(inode: ns.Inode, extents: ExtentTree, result: ns.OperationResult) -> None:
    """Only the whole layout shows which slices are mostly dead. If it lies in pages, the writer is
    told to look once an eighth of the file has been replaced, which spreads that cost evenly."""
    result.extent_count = extents.count
    if not is_paged(inode.extents):
        result.dead_bytes = layout.dead_bytes(extents.between(0, END))
        return
    start, result.changed.end = extents.changed
    result.changed.start = min(start, result.changed.end)
    due_bytes = min(max(extents.stored_bytes // 8, _REPORTED_BYTES_MIN), _REPORTED_BYTES_MAX)
    if inode.replaced_bytes >= due_bytes:
        result.dead_bytes, inode.replaced_bytes = inode.replaced_bytes, 0
