"""Moves a file or a whole tree by moving one directory entry."""

from __future__ import annotations

from holdfast_kvstore.errors import InvalidArgument, IsADirectory, NotADirectory, NotEmpty
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import encode_file_path, encode_literal
from holdfast_metanode.commands.files import operations as ops
from holdfast_metanode.commands.files import rules
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.permissions import link_limit
from holdfast_metanode.commands.files.translation import moved_source
from holdfast_metanode.state.namespace import links, objects
from holdfast_metanode.state.namespace.editor import bytes_freed
from holdfast_metanode.state.namespace.tree import DIRECTORY, FILE, Node, Tree
from holdfast_metanode.state.namespace.versions import begin_version
from holdfast_proto import namespace_pb2 as ns


@declare(
    ops.Rename,
    lambda m, t, c: ops.Rename(t, c, moved_source(m)),
    needs=(Action.CREATE,),
    source_needs=(Action.DELETE_CURRENT,),
    makes_version=True,
)
def rename(batch: Batch, operation: ops.Rename, result: ns.OperationResult) -> None:
    """A file replaces a file, and a directory replaces an empty directory."""
    editor = batch.editor(operation.target.volume)
    if not operation.source.path or not operation.target.path:
        raise InvalidArgument("the root directory cannot be renamed or replaced")
    editor.tree.check_parent(encode_literal(operation.source.path), operation.source.parent)
    source = editor.tree.find_guarded(operation.source.path.encode(), operation.source.inode)
    is_directory = source.inode.kind == DIRECTORY
    find = _directory_target if is_directory else _file_target
    path, replaced = find(editor.tree, operation.target.path)
    rules.check_conditions(operation.target, replaced)
    is_posix = operation.target.parent != 0
    # POSIX leaves two links to one file as they are.
    if path == source.path or (is_posix and replaced and replaced.number == source.number):
        source._replace(path=path).describe(result.entry)
        return
    if is_directory and path.startswith(source.path):
        raise InvalidArgument(f"directory {source.quoted} cannot be moved into itself")
    if replaced is not None:
        if is_directory and replaced.inode.size:
            raise NotEmpty(f"directory {replaced.quoted} exists and is not empty")
        if replaced.inode.etag:
            begin_version(editor, path, replaced)
        editor.count(-bytes_freed(replaced.inode), -1)
    limits = []
    if source.inode.kind != FILE and editor.confines_links:
        limits = [links.limit_of(editor.tree, source), link_limit(batch, operation.target)]
    editor.attach(path, source.number, replaced)
    editor.detach(source.path, keep_parent=is_posix)
    node = Node(path, source.number, editor.tree.inode(source.number))
    links.confine(editor, node, *limits)
    if is_posix:
        node.inode.ctime_ns = batch.now_ms * 1_000_000
    if objects.note_move(editor, node.inode) or is_posix:
        editor.update(node.number, node.inode)
    editor.log.append("rename", node, source.path.decode())
    node.describe(result.entry)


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
