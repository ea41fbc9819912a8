"""The tree seen as objects: every file, link and explicit directory is the object of its path.

A key that ends with "/" names a directory, whose inode then holds the object's content as well.
"""

from __future__ import annotations

from holdfast_metanode.state.namespace.editor import Editor, bytes_freed, new_inode
from holdfast_metanode.state.namespace.tree import DIRECTORY, FILE, SYMLINK, Node, Tree
from holdfast_proto import namespace_pb2 as ns

_EMPTY_MD5 = "d41d8cd98f00b204e9800998ecf8427e"
"""The ETag that S3 clients expect of an empty directory marker."""
_CONTENT_FIELDS = ("etag", "inline", "extents", "version", "stored_at_ms")
_MAP_FIELDS = ("metadata", "xattrs", "tags")


def find_object(tree: Tree, key: bytes) -> Node | None:
    """Returns the node of a key as it is stored, or None."""
    node = tree.exact(key) if key else None
    return None if node is None or node.inode.implicit else node


def as_file(inode: ns.Inode) -> ns.Inode:
    """Returns a copy of an object as a regular file. The content of a link is its target."""
    file = ns.Inode()
    file.CopyFrom(inode)
    file.kind, file.links = FILE, 1
    if inode.kind == SYMLINK:
        file.inline, file.target = inode.target.encode(), ""
    elif inode.kind == DIRECTORY:
        file.size, file.content_bytes, file.subdirectories = inode.content_bytes, 0, 0
        file.etag = inode.etag or _EMPTY_MD5
        file.mtime_ns = inode.stored_at_ms * 1_000_000 or inode.mtime_ns
    return file


def set_object(editor: Editor, key: bytes, file: ns.Inode, replaced: Node | None) -> Node:
    """Makes `file` the object of `key` in place of `replaced`, and counts the usage."""
    freed = 0 if replaced is None else bytes_freed(replaced.inode)
    editor.count(file.size - freed, replaced is None)
    if not key.endswith(b"/"):
        return editor.create(key, file, replaced)
    number = editor.make_directories(key, implicit=True)
    return _set_content(editor, Node(key, number, editor.tree.inode(number)), file, implicit=False)


def remove_object(editor: Editor, node: Node, *, keep_parent: bool = False) -> None:
    """Removes an object and its usage. A directory with entries stays, as an implicit one."""
    editor.count(-bytes_freed(node.inode), -(not node.inode.implicit))
    if node.inode.kind == DIRECTORY and node.inode.size:
        _set_content(editor, node, new_inode(FILE, 0), implicit=True)
    else:
        editor.detach(node.path, keep_parent=keep_parent)
        editor.unlink(node.number, node.inode)


def _set_content(editor: Editor, node: Node, file: ns.Inode, *, implicit: bool) -> Node:
    directory = node.inode
    directory.implicit, directory.content_bytes = implicit, file.size
    directory.ctime_ns = editor.now_ms * 1_000_000
    for field in _CONTENT_FIELDS:
        setattr(directory, field, getattr(file, field))
    for field in _MAP_FIELDS:
        directory.ClearField(field)  # type: ignore[arg-type]
        getattr(directory, field).update(getattr(file, field))
    editor.update(node.number, directory)
    return node
