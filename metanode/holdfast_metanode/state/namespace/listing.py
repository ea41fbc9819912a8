"""Lists a tree in byte order of the paths, one page of bounded work at a time."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from itertools import chain

from holdfast_kvstore.namespace.entries import scan_entries
from holdfast_kvstore.namespace.objects import as_file, find_object
from holdfast_kvstore.namespace.tree import FILE, Node, Tree
from holdfast_metanode.state.namespace import version_cursors, versions
from holdfast_proto import namespace_pb2 as ns

_VISITED_MAX = 5000
"""The rows after which a page ends even if it is not full, as deleted names count too."""
_PAGE_BYTES_MAX = 2 << 20


def list_page(tree: Tree, query: ns.ReadOperation, limit: int, result: ns.OperationResult) -> None:
    """Adds the entries whose paths start with `query.path` and sort after its cursor to `result`.

    A recursive listing omits implicit directories. `result.cursor` is set if there may be more.
    """
    prefix, after = query.path.encode(), query.cursor
    is_versions = query.kind == ns.ReadOperation.VERSIONS
    recursive, as_object = query.recursive or is_versions, query.as_object or is_versions
    if is_versions:
        after = version_cursors.resume(tree, query)
    names = _walk(tree, prefix, recursive, after)
    includes_top = as_object and prefix > after and prefix.endswith(b"/")
    if includes_top and (top := find_object(tree, prefix)):
        names = chain([(prefix, top.number)], names)
    if is_versions:
        names = heapq.merge(names, _archived(tree, prefix, after))
    last, nbytes, lookups_max = after, 0, tree.lookups + _VISITED_MAX
    for name, number in names:
        is_full = len(result.entries) >= limit or nbytes > _PAGE_BYTES_MAX
        if (is_full and number) or (tree.lookups > lookups_max and last != after):
            result.cursor = version_cursors.behind(tree, last) if is_versions else last
            break
        tree.lookups += 1
        last = name
        if number and not ((inode := tree.inode(number)).implicit and recursive):
            entry = result.entries.add()
            node = Node(name[:-9] if inode.archived_at_ms else name, number, inode)
            describe_object(tree, node, entry) if as_object else node.describe(entry)
            nbytes += entry.ByteSize()
            tree.lookups += len(inode.extents) >> 14
    if is_versions:
        version_cursors.add_positions(tree, result.entries)


def describe_object(
    tree: Tree, node: Node, entry: ns.NamedInode, *, with_content: bool = False
) -> None:
    """Fills in `entry` with a version of an object, as a regular file."""
    file = node if node.inode.kind == FILE else node._replace(inode=as_file(node.inode))
    file.describe(entry, with_content=with_content)
    entry.is_latest = versions.is_latest(tree, node)


def _archived(tree: Tree, prefix: bytes, after: bytes) -> Iterator[tuple[bytes, int]]:
    for name, number in versions.scan_archive(tree, max(prefix, after)):
        if not name.startswith(prefix):
            return
        if name > after:
            yield name, number


def _walk(tree: Tree, prefix: bytes, recursive: bool, after: bytes) -> Iterator[tuple[bytes, int]]:
    """Yields (path, inode number) depth first. The number of a deleted name is 0."""
    base = prefix[: prefix.rfind(b"/") + 1]
    top = tree.directory(base)
    if top is None or (after > prefix and not after.startswith(prefix)):
        return

    def entries(directory_path: bytes, directory: int) -> Iterator[tuple[bytes, int]]:
        tree.lookups += tree.rows.depth
        start = max(after, prefix)
        name = start[len(directory_path) :] if start.startswith(directory_path) else b""
        # If `after` lies in a subdirectory, start at that subdirectory, which sorts before `after`.
        name = name[: name.find(b"/") + 1 or None]
        for found, number in scan_entries(tree.rows, directory, name):
            yield directory_path + found, number

    pending = [entries(base, top)]
    while pending:
        path, number = next(pending[-1], (b"", 0))
        if not path:
            pending.pop()
        elif not path.startswith(prefix):
            return
        else:
            if path > after:
                yield path, number
            if recursive and number and path.endswith(b"/"):
                pending.append(entries(path, number))
