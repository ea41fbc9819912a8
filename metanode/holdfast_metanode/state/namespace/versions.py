"""The versions of objects. The current one lies in the tree, and the others in an archive.

The archive is a hidden directory, so snapshots and clones include it. An archived version's name
consists of its key, NUL and its inverted *rank*, so the newest sorts first. The rank of a numbered
version is its number. The rank of a key's null version is stored in a second hidden directory.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from holdfast_kvstore.errors import NotFound
from holdfast_kvstore.namespace.editor import Editor, new_inode
from holdfast_kvstore.namespace.entries import (
    delete_entry,
    find_entry,
    put_entry,
    scan_entries,
)
from holdfast_kvstore.namespace.links import limit_of
from holdfast_kvstore.namespace.objects import as_file, find_object, set_object
from holdfast_kvstore.namespace.tree import FILE, SYMLINK, Node, Tree, inode_key
from holdfast_kvstore.objects.names import shortened, version_id
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns

ARCHIVE = 0
_NULL_RANKS = 2**64 - 1
RANK_MAX = 2**64 - 1


class Archived(NamedTuple):
    """A version that is not in the tree. The path of its node is the key."""

    rank: int
    node: Node


def archive_name(key: bytes, rank: int) -> bytes:
    """Returns the name of an archived version. Rank 0 sorts after all versions of the key."""
    return key + b"\0" + (RANK_MAX - rank).to_bytes(8, "big")


def rank_in(name: bytes) -> int:
    """Returns the rank that the name of an archived version holds."""
    return RANK_MAX - int.from_bytes(name[-8:], "big")


def scan_archive(tree: Tree, start: bytes) -> Iterator[tuple[bytes, int]]:
    """Yields (name, inode number) from the name `start` on. The number of a deleted name is 0."""
    return scan_entries(tree.rows, ARCHIVE, start)


def rank_of(tree: Tree, key: bytes, version: int) -> int:
    """Returns the rank that a version has in the archive. It is 0 for an absent null version."""
    return version or find_entry(tree.rows, _NULL_RANKS, key) or 0


def find_archived(tree: Tree, key: bytes, version: int) -> Archived | None:
    """Returns an archived version, or None."""
    tree.lookups += 2
    rank = rank_of(tree, key, version)
    number = find_entry(tree.rows, ARCHIVE, archive_name(key, rank))
    if number is None or (inode := tree.inode(number)).version != version:
        return None
    return Archived(rank, Node(key, number, inode))


def archived_versions(tree: Tree, key: bytes, rank_max: int = RANK_MAX) -> Iterator[Archived]:
    """Yields the archived versions of a key, the newest first."""
    for name, number in scan_archive(tree, archive_name(key, rank_max)):
        tree.lookups += 1
        if not name.startswith(key + b"\0"):
            return
        if number:
            yield Archived(rank_in(name), Node(key, number, tree.inode(number)))


def is_latest(tree: Tree, node: Node) -> bool:
    """Returns whether a version is the current one, or the delete marker in place of that."""
    if not node.inode.delete_marker:
        return not node.inode.archived_at_ms
    newest = next(archived_versions(tree, node.path))
    return newest.node.number == node.number and find_object(tree, node.path) is None


def find_version(tree: Tree, key: bytes, version: int | None) -> Node:
    """Returns a version of an object, by default the current one. Raises NotFound.

    The error's details name the delete marker that was found instead, if any.
    """
    node = find_object(tree, key)
    if node is not None and version in (None, node.inode.version):
        return node
    if version is not None:
        archived = find_archived(tree, key, version)
    else:
        archived = next(archived_versions(tree, key), None) if tree.volume.versioning else None
    details: dict[str, str] = {} if version is None else {"reason": Reason.NO_VERSION}
    if archived is not None and archived.node.inode.delete_marker:
        details["delete_marker"] = version_id(archived.node.inode.version)
    elif archived is not None and version is not None:
        return archived.node
    what = "object" if version is None else "this version of object"
    raise NotFound(f"{what} {shortened(key.decode())} does not exist", **details)


def is_retained(editor: Editor, replaced: Node | None) -> bool:
    """Returns whether the current version of a key stays when it is replaced or deleted."""
    state = editor.volume.versioning
    if not state or replaced is None:
        return False
    return state == ns.VERSIONING_ENABLED or replaced.inode.version != 0


def begin_version(editor: Editor, key: bytes, replaced: Node | None) -> int:
    """Archives `replaced` if it is retained, and returns the number of the version that follows.

    The caller then replaces or removes it in the tree, as it would without versioning.
    """
    if not editor.volume.versioning:
        return 0
    if replaced is not None and is_retained(editor, replaced):
        file = _as_version(editor, replaced.inode)
        if file.was_symlink and (limit := limit_of(editor.tree, replaced)) is not None:
            # Copy the limit into the link: it may come from a directory that is later deleted.
            file.link_limit.CopyFrom(limit)
        _archive(editor, key, file)
    if editor.volume.versioning == ns.VERSIONING_ENABLED:
        return editor.next_number()
    if (null := find_archived(editor.tree, key, 0)) is not None:
        drop_archived(editor, null)
    return 0


def add_delete_marker(editor: Editor, key: bytes, replaced: Node | None) -> Node:
    """Archives `replaced` if it is retained, and adds and returns a delete marker."""
    marker = new_inode(FILE, editor.now_ms)
    marker.delete_marker, marker.version = True, begin_version(editor, key, replaced)
    return _archive(editor, key, marker)


def archive_deleted(editor: Editor, node: Node, version: int, deleted_at_ns: int) -> None:
    """Archives a file from a deleted directory tree, and adds a delete marker numbered `version`.

    The caller must have reserved `version - 1` too, which the file gets if it needs a new number.
    """
    file, marker = _as_version(editor, node.inode), new_inode(FILE, deleted_at_ns // 1_000_000)
    marker.delete_marker, marker.version = True, version
    older = next(archived_versions(editor.tree, node.path, version), None)
    if file.version <= (older.rank if older else 0):
        file.version = version - 1
    for inode in (file, marker):
        _store(editor, Node(node.path, editor.next_number(), inode))


def drop_archived(editor: Editor, archived: Archived) -> None:
    """Removes an archived version and its usage."""
    key, number, inode = archived.node
    delete_entry(editor.rows, ARCHIVE, archive_name(key, archived.rank))
    if not inode.version:
        delete_entry(editor.rows, _NULL_RANKS, key)
    editor.count(-inode.size, -1)
    editor.unlink(number, inode)


def restore_newest(editor: Editor, key: bytes, *, with_links: bool = False) -> Node | None:
    """Makes a deleted key's newest archived version current, unless that is a delete marker.

    With `with_links`, a former symbolic link becomes a link again, instead of a regular file.
    """
    archived = next(archived_versions(editor.tree, key), None)
    if archived is None or archived.node.inode.delete_marker:
        return None
    file = as_file(archived.node.inode)
    file.archived_at_ms, file.edited = 0, False
    if with_links and file.was_symlink:
        file.kind, file.target, file.inline = SYMLINK, file.inline.decode(), b""
    node = set_object(editor, key, file, None)
    drop_archived(editor, archived)
    return node


def _as_version(editor: Editor, inode: ns.Inode) -> ns.Inode:
    file = as_file(inode)
    file.was_symlink = inode.kind == SYMLINK and editor.keeps_trees
    return file


def _archive(editor: Editor, key: bytes, file: ns.Inode) -> Node:
    tree, number = editor.tree, editor.next_number()
    newest = next(archived_versions(tree, key), None)
    # A version that was renamed to this key gets a new number if the key already has a higher one,
    # or if both are null versions.
    if newest and (file.version <= newest.rank if file.version else rank_of(tree, key, 0)):
        file.version = number
    return _store(editor, Node(key, number, file))


def _store(editor: Editor, node: Node) -> Node:
    key, number, file = node
    rank = file.version or number
    file.archived_at_ms = max(editor.now_ms, 1)
    editor.rows.put_inode(inode_key(number), file, is_new=True)
    put_entry(editor.rows, ARCHIVE, archive_name(key, rank), number, True)
    if not file.version:
        put_entry(editor.rows, _NULL_RANKS, key, rank, True)
    editor.count(file.size, 1)
    return node
