"""Copies a file or directory from one tree to another. Both trees then share its data."""

from __future__ import annotations

from holdfast_kvstore.namespace import objects
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.editor import Editor, new_inode
from holdfast_kvstore.namespace.translation import moved_source, translate
from holdfast_kvstore.namespace.tree import DIRECTORY, FILE, Node, size_of
from holdfast_proto import namespace_pb2 as ns

_CONTENT = ("etag", "target", "inline", "extents", "hole_bytes", "special", "device")


def copy_attributes(source: ns.Inode, target: ns.Inode) -> None:
    """Copies the attributes that a user can set."""
    for field in ("mode", "uid", "gid", "mtime_ns", "atime_ns"):
        setattr(target, field, getattr(source, field))
    for field in ("metadata", "tags", "xattrs"):
        values, stored = getattr(source, field), getattr(target, field)
        if values or stored:
            stored.clear()
            stored.update(values)


def combined_attributes(before: Node | None, after: Node, found: Node) -> Node | None:
    """Returns `after` with each attribute of the side that has changed it since `before`, or None
    if both sides have changed one in different ways."""
    result = ns.Inode()
    result.CopyFrom(after.inode)
    for field in ("mode", "uid", "gid", "metadata", "tags", "xattrs"):
        ours, theirs = getattr(after.inode, field), getattr(found.inode, field)
        old = before and getattr(before.inode, field)
        if theirs in (ours, old):
            continue
        if ours != old:
            return None
        result.ClearField(field)
        result.MergeFrom(ns.Inode(**{field: theirs}))
    return after._replace(inode=result)


def twin_of(path: bytes) -> bytes:
    """Returns `path` with its final "/" added or removed. A mount can show only one of the two."""
    return path[:-1] if path.endswith(b"/") else path + b"/"


def place(editor: Editor, source: Node) -> Node:
    """Copies `source` to the same path in the editor's tree, without checking quotas. If a
    directory already exists there, its children are kept."""
    path, _, inode = source
    is_directory = inode.kind == DIRECTORY
    copy = new_inode(FILE if is_directory else inode.kind, editor.now_ms)
    for field in _CONTENT:
        setattr(copy, field, getattr(inode, field))
    copy_attributes(inode, copy)
    copy.size, copy.stored_at_ms = size_of(inode), editor.now_ms
    replaced = objects.find_object(editor.tree, path)
    if has_content := bool(inode.etag or (replaced and replaced.inode.etag)):
        copy.version = editor.begin_version(path, replaced)
    node = objects.set_object(editor, path, copy, replaced)
    if is_directory:
        node.inode.mode, node.inode.uid, node.inode.gid = inode.mode, inode.uid, inode.gid
        editor.update(node.number, node.inode)
    editor.record("put" if has_content else "attributes" if replaced else "mkdir", node)
    return node


def make_plain(editor: Editor, path: bytes) -> None:
    """Resets the mode and owner of a deleted directory that stays because something is in it."""
    node = editor.tree.exact(path) if path.endswith(b"/") else None
    if node is not None and node.inode.implicit:
        plain = new_inode(DIRECTORY, 0)
        node.inode.mode, node.inode.uid, node.inode.gid = plain.mode, plain.uid, plain.gid
        editor.update(node.number, node.inode)


def rename_of(source: bytes, path: bytes) -> ops.Rename:
    """Returns the operation that moves `source` to `path`."""
    message = ns.WriteOperation(source=source.decode(), path=path.decode())
    operation = translate(message, lambda m, t, c: ops.Rename(t, c, moved_source(m)))
    assert isinstance(operation, ops.Rename), "it is what the function above returns"
    return operation
