"""The steps that several file operations share, and that need versions or extents."""

from __future__ import annotations

from holdfast_kvstore.namespace.editor import new_inode
from holdfast_kvstore.namespace.operations import Target
from holdfast_kvstore.namespace.rules import check_conditions
from holdfast_kvstore.namespace.tree import FILE, Node, Tree
from holdfast_kvstore.objects import extents as layout
from holdfast_kvstore.objects.extents import FileExtent
from holdfast_kvstore.objects.names import encode_literal
from holdfast_metanode.state.namespace import versions
from holdfast_metanode.state.namespace.editor import VolumeEditor
from holdfast_metanode.state.namespace.extent_tree import check_extent_count
from holdfast_metanode.state.namespace.listing import describe_object
from holdfast_proto import namespace_pb2 as ns

_KEPT_MODE_BITS = 0o1777
"""New content loses the set-ID bits, as it does by a write."""
_KEPT_XATTRS = ("user.", "trusted.")
"""The extended attributes of programs. The others are Holdfast's, and describe the old content."""


def new_file(editor: VolumeEditor, target: Target, replaced: Node | None) -> ns.Inode:
    """Returns an empty file, with the attributes that it keeps from the file that it replaces."""
    inode = new_inode(FILE, editor.now_ms)
    if (old := keep_permissions(editor, inode, replaced)) and not target.as_object:
        inode.xattrs.update(
            {it: old.xattrs[it] for it in old.xattrs if it.startswith(_KEPT_XATTRS)}
        )
    return inode


def keep_permissions(
    editor: VolumeEditor, inode: ns.Inode, replaced: Node | None
) -> ns.Inode | None:
    """Gives a file the mode and owner of the one that it replaces. Returns that one, if any."""
    if replaced is None or not editor.rules.keeps_modes:
        return None
    if (old := replaced.inode).kind != FILE or old.special:
        return None
    inode.mode, inode.uid, inode.gid = old.mode & _KEPT_MODE_BITS, old.uid, old.gid
    return old


def describe_new(
    editor: VolumeEditor,
    target: Target,
    node: Node,
    replaced: Node | None,
    result: ns.OperationResult,
) -> None:
    """Describes a file from `new_file`. The caller may have no right to read what it has kept."""
    describe(editor.tree, target, node, result)
    if replaced is not None and not target.as_object and editor.rules.keeps_modes:
        result.entry.inode.xattrs.clear()


def find_target(tree: Tree, target: Target) -> Node:
    """Returns the node that an operation changes, after checking its inode and conditions."""
    path = encode_literal(target.path)
    if target.as_object:
        node = versions.find_version(tree, path, target.version)
    else:
        node = tree.find_guarded(path, target.inode, target.by_number)
    check_conditions(target, node)
    return node


def packed(extents: list[FileExtent]) -> bytes:
    """Returns the stored form of a file's extents. Raises InvalidArgument if there are too many."""
    check_extent_count(len(extents))
    return layout.pack(extents)


def describe(tree: Tree, target: Target, node: Node, result: ns.OperationResult) -> None:
    """Fills in the result's entry, as an object if the operation asks for that."""
    if target.as_object:
        describe_object(tree, node, result.entry)
    else:
        node.describe(result.entry)
