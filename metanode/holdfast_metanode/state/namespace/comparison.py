"""Compares two inodes by what users can see and set."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

from holdfast_kvstore.namespace.editor import new_inode
from holdfast_kvstore.namespace.tree import DIRECTORY, Node, size_of
from holdfast_proto import namespace_pb2 as ns

_PLAIN_DIRECTORY = new_inode(DIRECTORY, 0)


def content_digest(inode: ns.Inode) -> bytes:
    """Returns a digest of a file's layout, which identifies its content, as slices never change."""
    stored = len(inode.inline).to_bytes(4) + inode.inline + inode.extents
    return inode.dropped_digest or hashlib.blake2b(stored, digest_size=16).digest()


def changed_fields(first: ns.Inode, second: ns.Inode) -> list[str]:
    """Returns the names of what differs. The times of a directory do not count."""
    differences = {
        "kind": (first.kind, first.special) != (second.kind, second.special),
        "content": not _has_same_content(first, second),
        "mode": first.mode != second.mode,
        "owner": first.uid != second.uid or first.gid != second.gid,
        "mtime": first.mtime_ns != second.mtime_ns and first.kind != DIRECTORY,
        "metadata": _differ(first.metadata, second.metadata),
        "tags": _differ(first.tags, second.tags),
        "xattrs": _differ(first.xattrs, second.xattrs),
    }
    return [name for name, differs in differences.items() if differs]


def is_same(first: Node | None, second: Node | None) -> bool:
    """Returns whether both are absent, or differ in nothing but their times."""
    if first is None or second is None:
        return first is second
    return changed_fields(first.inode, second.inode) in ([], ["mtime"])


def is_equivalent(first: Node | None, second: Node | None) -> bool:
    """Like `is_same`, but trusts ETags, which are equal for S3 uploads of the same bytes."""
    if first is None or second is None:
        return first is second
    fields = {*changed_fields(first.inode, second.inode)}
    return fields <= {"content", "mtime"} and _claims(first.inode) == _claims(second.inode)


def is_known_equal(first: Node | None, second: Node | None) -> bool:
    """Returns whether both exist, and are known to have the same kind and content."""
    if first is None or second is None:
        return False
    one, other = first.inode, second.inode
    if (one.kind, one.special) != (other.kind, other.special):
        return False
    if any(it.extents or it.dropped_digest for it in (one, other)):
        return _claims(one) == _claims(other)
    return _claims(one)[1:] == _claims(other)[1:] and one.inline == other.inline


def has_same_attributes(first: Node, second: Node) -> bool:
    """Returns whether two nodes differ in nothing but their content and times."""
    return {*changed_fields(first.inode, second.inode)} <= {"content", "mtime"}


def listed(node: Node | None) -> Node | None:
    """Returns None in place of a directory that only exists because something is in it."""
    if node is None or not node.inode.implicit:
        return node
    return node if changed_fields(_PLAIN_DIRECTORY, node.inode) else None


def _differ(first: Mapping[str, object], second: Mapping[str, object]) -> bool:
    return bool(first or second) and first != second  # Comparing even empty maps is slow.


def _has_same_content(first: ns.Inode, second: ns.Inode) -> bool:
    """Compares layouts as well as ETags, because a writer can keep an ETag for other bytes."""
    if _claims(first) != _claims(second):
        return False
    if first.dropped_digest or second.dropped_digest:
        return content_digest(first) == content_digest(second)
    return first.inline == second.inline and first.extents == second.extents


def _claims(inode: ns.Inode) -> tuple[str, int, str, int]:
    return inode.etag, size_of(inode), inode.target, inode.device
