"""The handlers that add, move and remove names. Each raises before it changes anything.

`creator` identifies an access key that is only allowed to write files that it has created. `reach`
is the path prefixes that the caller's key can access. A symbolic link that the caller moves can
afterwards lead only to those prefixes.
"""

from __future__ import annotations

import stat

from holdfast_kvstore.errors import (
    AlreadyExists,
    InvalidArgument,
    IsADirectory,
    NotADirectory,
    NotEmpty,
    QuotaExceeded,
)
from holdfast_kvstore.namespace import links, objects, rules
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.editor import Editor, bytes_freed, new_inode
from holdfast_kvstore.namespace.tree import (
    DIRECTORY,
    FILE,
    SYMLINK,
    Node,
    Tree,
    is_directory_path,
    split,
)
from holdfast_kvstore.objects.limits import LINKS_MAX, TARGET_BYTES_MAX
from holdfast_kvstore.objects.names import encode_file_path, encode_literal
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns

# ---------------------------------------------------------------------------- adding


def create(editor: Editor, operation: ops.Create, creator: str = "") -> Node:
    """Creates an empty or special file, unless a file or directory has its name."""
    rules.free_path(editor, operation.target)
    if operation.special not in (0, stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFCHR, stat.S_IFBLK):
        raise InvalidArgument(f"{operation.special:#o} is not the type of a special file")
    inode = new_inode(FILE, editor.now_ms)
    inode.special, inode.device, inode.edited = operation.special, operation.device, True
    inode.creator = creator
    rules.set_attributes(inode, operation.attributes)
    return rules.store_file(editor, operation.target, operation.etag, inode, None)


def mkdir(editor: Editor, operation: ops.Mkdir, creator: str = "") -> Node:
    """Creates an explicit directory, which stays when it is empty, and its missing parents.

    Without `if_absent`, an existing directory is accepted, and becomes explicit. If the path has no
    final "/" and a file has that path, it raises AlreadyExists.
    """
    path = encode_literal(operation.target.path)
    if not is_directory_path(path):
        if (file := editor.tree.exact(path)) is not None:
            raise AlreadyExists(f"{file.quoted} already exists, and is not a directory")
        path = encode_literal(operation.target.path + "/")
    node = editor.tree.exact(path)
    rules.check_conditions(operation.target, node)
    if node is None:
        inode = new_inode(DIRECTORY, editor.now_ms)
        inode.creator = creator
        rules.set_attributes(inode, operation.attributes)
        existing, _ = editor.tree.deepest_directory(path)
        _charge(editor, path.count(b"/", len(existing)))
        editor.make_directories(split(path)[0], implicit=False)
        node = editor.create_directory(path, inode)
        editor.record("mkdir", node)
    elif node.inode.implicit:
        _charge(editor, 1)
        node.inode.implicit = False
        editor.update(node.number, node.inode)
        editor.record("mkdir", node)
    return node


def symlink(editor: Editor, operation: ops.Symlink, creator: str = "") -> Node:
    """Creates a symbolic link. Its target is only text."""
    rules.free_path(editor, operation.target)
    target = operation.link_target.encode()
    if not 0 < len(target) <= TARGET_BYTES_MAX or 0 in target:
        raise InvalidArgument(
            f"a symbolic link's target must have 1 to {TARGET_BYTES_MAX} bytes, none of them NUL"
        )
    inode = new_inode(SYMLINK, editor.now_ms)
    inode.target, inode.size = operation.link_target, len(target)
    rules.set_attributes(inode, operation.attributes)
    inode.creator = creator
    return rules.store_file(editor, operation.target, operation.etag, inode, None)


def link(editor: Editor, operation: ops.Link, reach: links.Limit = None) -> Node:
    """Gives a file another name, which must be free."""
    if operation.source.inode:
        editor.tree.find_guarded(encode_literal(operation.source.path), operation.source.inode)
    source = editor.tree.find_file(encode_literal(operation.source.path))
    path, inode = rules.free_path(editor, operation.target), source.inode
    if inode.links >= LINKS_MAX:
        raise QuotaExceeded(
            f"{source.quoted} has {LINKS_MAX} hard links, which is the limit",
            reason=Reason.TOO_MANY_LINKS,
        )
    _charge(editor, 1)
    inode.links += 1
    inode.ctime_ns = editor.now_ms * 1_000_000
    objects.note_move(editor, inode)
    editor.update(source.number, inode)
    editor.attach(path, source.number)
    editor.tree.lookups += len(inode.extents) >> 12
    node = Node(path, source.number, inode)
    if editor.tracks_inodes:
        editor.note_arrival(node, editor.note_departure(source.path))
        editor.update(node.number, inode)
    if inode.kind == SYMLINK and editor.confines_links:
        links.confine(editor, node, links.limit_of(editor.tree, source), reach)
    editor.record("put", node)
    return node


def _charge(editor: Editor, files: int) -> None:
    editor.check_quotas(0, files)
    editor.count(0, files)


# ---------------------------------------------------------------------------- moving


def rename(editor: Editor, operation: ops.Rename, reach: links.Limit = None) -> Node:
    """Moves one directory entry. A file replaces a file, and a directory an empty directory."""
    if not operation.source.path or not operation.target.path:
        raise InvalidArgument("the root directory cannot be renamed or replaced")
    editor.tree.check_parent(encode_literal(operation.source.path), operation.source.parent)
    source = editor.tree.find_guarded(operation.source.path.encode(), operation.source.inode)
    is_directory = source.inode.kind == DIRECTORY
    find = _directory_target if is_directory else _file_target
    path, replaced = find(editor.tree, operation.target.path)
    rules.check_conditions(operation.target, replaced)
    is_posix = operation.target.parent != 0
    # POSIX makes a rename between two hard links of one file a no-op.
    if path == source.path or (is_posix and replaced and replaced.number == source.number):
        return source._replace(path=path)
    if is_directory and path.startswith(source.path):
        raise InvalidArgument(f"directory {source.quoted} cannot be moved into itself")
    if replaced is not None:
        if is_directory and replaced.inode.size:
            raise NotEmpty(f"directory {replaced.quoted} exists and is not empty")
        if replaced.inode.etag:
            editor.begin_version(path, replaced)
        editor.count(-bytes_freed(replaced.inode), -1)
    limits = []
    if source.inode.kind != FILE and editor.confines_links:
        limits = [links.limit_of(editor.tree, source), reach]
    departure = editor.note_departure(source.path) if editor.tracks_inodes else None
    editor.attach(path, source.number, replaced)
    editor.detach(source.path, keep_parent=is_posix)
    node = Node(path, source.number, editor.tree.inode(source.number))
    links.confine(editor, node, *limits)
    if departure is not None:
        editor.note_arrival(node, departure)
    if is_posix:
        node.inode.ctime_ns = editor.now_ms * 1_000_000
    if objects.note_move(editor, node.inode) or is_posix:
        editor.update(node.number, node.inode)
    editor.record("rename", node, source.path.decode())
    return node


def _file_target(tree: Tree, text: str) -> tuple[bytes, Node | None]:
    path = encode_file_path(text)
    replaced = tree.exact(path)
    if replaced is None and (directory := tree.exact(path + b"/")):
        raise IsADirectory(f"a file cannot replace the directory {directory.quoted}")
    return path, replaced


def _directory_target(tree: Tree, text: str) -> tuple[bytes, Node | None]:
    path = encode_literal(text if text.endswith("/") else text + "/")
    replaced = tree.exact(path)
    if replaced is None and not text.endswith("/") and (file := tree.exact(path[:-1])):
        raise NotADirectory(f"a directory cannot replace the file {file.quoted}")
    return path, replaced


# ---------------------------------------------------------------------------- removing


def find_deleted(editor: Editor, operation: ops.Delete) -> Node:
    """Returns the file or directory that a delete targets, after checking the conditions."""
    path = encode_literal(operation.target.path)
    node = editor.tree.find_guarded(path, operation.target.inode)
    rules.check_conditions(operation.target, node)
    if operation.target.parent and node.path != path:
        raise IsADirectory(f"{node.quoted} is a directory")
    if node.inode.kind == DIRECTORY and node.inode.size and not operation.recursive:
        raise NotEmpty(f"directory {node.quoted} is not empty: delete it recursively")
    return node


def delete(editor: Editor, operation: ops.Delete, node: Node, entry: ns.NamedInode) -> None:
    """Removes the node from `find_deleted`, and describes it in `entry` with its new link count."""
    inode, is_posix = node.inode, operation.target.parent != 0
    editor.count(-bytes_freed(inode), -(not inode.implicit))
    editor.detach(node.path, keep_parent=is_posix)
    remaining = inode.links - 1
    editor.unlink(node.number, inode)
    editor.record("delete", node)
    node.describe(entry)
    if is_posix:
        entry.inode.ctime_ns = editor.now_ms * 1_000_000
    entry.inode.links = remaining
