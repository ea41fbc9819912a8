"""The S3 view of a tree: each file, link and explicit directory is an object, keyed by its path.

A key that ends with "/" names a directory, whose inode then holds the object's content as well.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast_kvstore.namespace.editor import Editor, bytes_freed, new_inode
from holdfast_kvstore.namespace.entries import find_entry
from holdfast_kvstore.namespace.tree import DIRECTORY, FILE, ROOT, SYMLINK, Node, Tree, split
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
    file.ClearField("location")
    if inode.kind == SYMLINK:
        file.inline, file.target = inode.target.encode(), ""
    elif inode.kind == DIRECTORY:
        file.size, file.content_bytes, file.subdirectories = inode.content_bytes, 0, 0
        file.etag = inode.etag or _EMPTY_MD5
        file.mtime_ns = inode.stored_at_ms * 1_000_000 or inode.mtime_ns
    return file


class ObjectTimes:
    """Computes S3's Last-Modified time of keys. The tree must not change while this is in use.

    Last-Modified is when a key got its content. Unlike the mtime, it cannot be set by a caller, so
    it never decreases.
    """

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self._moved_at_ms: dict[bytes, int] = {}
        """By directory path, the last time at which the directory or an ancestor was moved."""

    def modified_ns(self, node: Node) -> int:
        """Returns the Last-Modified time of an object's version, or of a symbolic link."""
        inode = node.inode
        time_ms = max(inode.stored_at_ms or inode.ctime_ns // 1_000_000, inode.moved_at_ms)
        if not inode.archived_at_ms:
            time_ms = max(time_ms, self._moved(split(node.path)[0]))
        return time_ms * 1_000_000

    def set_times(self, entries: Iterable[ns.NamedInode]) -> None:
        """Replaces the modification times of a listing of objects."""
        for entry in entries:
            node = Node(entry.path.encode(), entry.number, entry.inode)
            entry.inode.mtime_ns = self.modified_ns(node)

    def _moved(self, directory: bytes) -> int:
        if (time_ms := self._moved_at_ms.get(directory)) is None:
            tree, number = self._tree, ROOT
            time_ms = tree.volume.rolled_back_at_ms
            for name in directory.split(b"/")[:-1]:
                child = find_entry(tree.rows, number, name + b"/")
                assert child is not None, "a name that exists has its directories"
                number, time_ms = child, max(time_ms, tree.inode(child).moved_at_ms)
            self._moved_at_ms[directory] = time_ms
        return time_ms


def note_move(editor: Editor, inode: ns.Inode) -> bool:
    """Sets an inode's `moved_at_ms` if moves are tracked. Returns whether it did."""
    if editor.tracks_moves:
        inode.moved_at_ms = editor.now_ms
        return True
    return False


def set_object(editor: Editor, key: bytes, file: ns.Inode, replaced: Node | None) -> Node:
    """Makes `file` the object of `key` in place of `replaced`, and counts the usage."""
    freed = 0 if replaced is None else bytes_freed(replaced.inode)
    editor.count(file.size - freed, replaced is None)
    # An old version is being restored, so Last-Modified must advance.
    if file.stored_at_ms != editor.now_ms:
        note_move(editor, file)
    if not key.endswith(b"/"):
        return editor.create(key, file, replaced)
    number = editor.make_directories(key, implicit=True)
    return _set_content(editor, Node(key, number, editor.tree.inode(number)), file, implicit=False)


def remove_object(editor: Editor, node: Node) -> None:
    """Removes an object and its usage. A directory with entries stays, as an implicit one."""
    editor.count(-bytes_freed(node.inode), -(not node.inode.implicit))
    if node.inode.kind == DIRECTORY and node.inode.size:
        _set_content(editor, node, new_inode(FILE, 0), implicit=True)
    else:
        editor.detach(node.path)
        editor.unlink(node.number, node.inode)


def _set_content(editor: Editor, node: Node, file: ns.Inode, *, implicit: bool) -> Node:
    directory = node.inode
    directory.implicit, directory.content_bytes = implicit, file.size
    directory.ctime_ns = editor.now_ms * 1_000_000
    directory.moved_at_ms = max(directory.moved_at_ms, file.moved_at_ms)
    for field in _CONTENT_FIELDS:
        setattr(directory, field, getattr(file, field))
    for field in _MAP_FIELDS:
        directory.ClearField(field)  # type: ignore[arg-type]
        getattr(directory, field).update(getattr(file, field))
    editor.update(node.number, directory)
    return node
