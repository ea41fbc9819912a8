"""Keeps a symbolic link from giving its reader access to paths that its creator could not use.

A link limit is a set of permitted path prefixes. An access key's prefixes are stored as the limit
of each link that it creates, moves or copies, and of each directory that it moves. Readers get the
limit with the link, and check it when they follow the link.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from holdfast_kvstore.namespace.editor import Editor
from holdfast_kvstore.namespace.entries import find_entry
from holdfast_kvstore.namespace.tree import DIRECTORY, ROOT, Node, Tree
from holdfast_proto import namespace_pb2 as ns

Limit = ns.LinkLimit | None
_FIELDS = ("readable", "writable")


def limit_of(tree: Tree, node: Node) -> Limit:
    """Returns the intersection of a node's own link limit and those of its parent directories."""
    paths = dict(_directories(tree, node.path))
    limit = None
    for inode in (*map(tree.inode, paths), node.inode):
        stored = inode.link_limit
        is_older = inode is node.inode or node.number <= stored.inode_last
        if inode.HasField("link_limit") and is_older:
            limit = narrowed(limit, _renamed(stored, paths.get(stored.directory)))
    return limit


def describe_limit(tree: Tree, node: Node, reach: Limit, described: ns.Inode) -> None:
    """Adds a link's limit to a response. The limit is omitted if it permits all of `reach`, the
    prefixes that the reader's own key can access."""
    described.ClearField("link_limit")
    limit = limit_of(tree, node)
    if limit is None:
        return
    if reach is None or not all(
        prefix.startswith(tuple(getattr(limit, field)))
        for field in _FIELDS
        for prefix in getattr(reach, field)
    ):
        described.link_limit.CopyFrom(limit)


def confine(editor: Editor, node: Node, *limits: Limit) -> None:
    """Stores the intersection of `limits` on a link or directory that was just created or moved."""
    limit = narrowed(*limits)
    if limit is None:
        return
    stored = node.inode.link_limit
    stored.CopyFrom(limit)
    if node.inode.kind == DIRECTORY:
        stored.inode_last = editor.volume.inode_last
    for number, path in _directories(editor.tree, node.path):
        if path in limit.writable and path.startswith(tuple(limit.readable)):
            stored.directory, stored.directory_path = number, path
            break
    editor.update(node.number, node.inode)


def narrowed(*limits: Limit) -> Limit:
    """Returns the paths that all `limits` permit. None permits all."""
    common = None
    for limit in limits:
        if limit is not None:
            other = limit if common is None else common
            common = ns.LinkLimit(
                readable=_common(limit.readable, other.readable),
                writable=_common(limit.writable, other.writable),
            )
    return common


def _common(first: Sequence[str], second: Sequence[str]) -> list[str]:
    within = {it for it in first if it.startswith(tuple(second))}
    return sorted(within | {it for it in second if it.startswith(tuple(first))})


def _renamed(limit: ns.LinkLimit, path: str | None) -> ns.LinkLimit:
    """Returns the limit with the old path of its directory replaced by the current `path`. Links in
    that directory therefore keep working after it is renamed."""
    if path is None:
        return limit
    old = {limit.directory_path}
    return ns.LinkLimit(
        readable=sorted({*limit.readable} - old | {path}),
        writable=sorted({*limit.writable} - old | {path}),
    )


def _directories(tree: Tree, path: bytes) -> Iterator[tuple[int, str]]:
    number, start = ROOT, 0
    while end := path.find(b"/", start) + 1:
        tree.lookups += 1
        child = find_entry(tree.rows, number, path[start:end])
        assert child is not None, "a name that exists has its directories"
        number, start = child, end
        yield number, path[:end].decode()
