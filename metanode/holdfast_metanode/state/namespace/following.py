"""Reads that follow symbolic links, at the end of a path and within it.

A link is followed only if the reader may see it. It must also stay within its *limit*: the prefixes
of the access key that made or moved it. The reader needs its own access to the link's target.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from typing import NamedTuple

from holdfast_kvstore.errors import NotFound, PermissionDenied
from holdfast_kvstore.namespace.entries import scan_entries
from holdfast_kvstore.namespace.links import limit_of
from holdfast_kvstore.namespace.objects import ObjectTimes, find_object
from holdfast_kvstore.namespace.tree import SYMLINK, Node, Tree
from holdfast_kvstore.objects.access import Action, link_destination
from holdfast_kvstore.objects.limits import PATH_BYTES_MAX
from holdfast_kvstore.objects.names import shortened
from holdfast_metanode.state.namespace.listing import describe_object
from holdfast_metanode.state.namespace.versions import find_version
from holdfast_metanode.state.rights import VolumeRights
from holdfast_proto import namespace_pb2 as ns

_LINKS_MAX = 16
_VISITED_MAX = 5000
_PAGE_BYTES_MAX = 2 << 20
_SLASH = ord("/")


class Route(NamedTuple):
    """The path that a key leads to, and the links on the way."""

    path: bytes
    links: list[Node]


class _Listed(NamedTuple):
    """An entry of a listing. An entry without a node only advances the cursor."""

    key: bytes
    node: Node | None
    links: list[Node]


class Follower:
    """Follows links for one reader, within one read."""

    def __init__(self, tree: Tree, rights: VolumeRights) -> None:
        self._tree = tree
        self._rights = rights
        self._times = ObjectTimes(tree)

    def route(self, key: bytes, to_write: bool = False) -> Route:
        """Returns where a key leads, which need not exist. Raises NotFound, PermissionDenied."""
        path, links, limits = key, list[Node](), list[tuple[str, ...]]()
        while (link := self._first_link(path)) is not None:
            if len(links) == _LINKS_MAX:
                raise NotFound(f"{shortened(key.decode())} leads through too many symbolic links")
            links.append(link)
            destination = link_destination(link.path.decode(), link.inode.target)
            if destination is None:
                raise NotFound(f"symbolic link {link.quoted} points to no file in the volume")
            if (limit := limit_of(self._tree, link)) is not None:
                limits += [tuple(limit.readable), *[tuple(limit.writable)] * to_write]
            path = _within(destination + path[len(link.path) :].decode(), limits, key)
            if len(path) > PATH_BYTES_MAX:
                raise NotFound(f"symbolic link {link.quoted} leads to a path that is too long")
            self._tree.followed.add(path)
        if not key.endswith(b"/") and any(it.path.startswith(_directory(path)) for it in links):
            # Following a link to one of its own parents would make a recursive listing endless.
            raise NotFound(f"{shortened(key.decode())} leads to a directory that contains it")
        return Route(path, links)

    def _first_link(self, path: bytes) -> Node | None:
        """Returns the first visible link in `path`. A directory hides a link of the same name."""
        found, _ = self._tree.deepest_directory(path[: path.rfind(b"/") + 1])
        name = path[len(found) :].partition(b"/")[0]
        node = self._tree.exact(found + name) if name else None
        if node is None or node.inode.kind != SYMLINK:
            return None
        text = node.path.decode()
        return node if self._rights.may_stat(text) or self._rights.inherits_read(text) else None

    def read(self, operation: ns.ReadOperation, entry: ns.NamedInode, with_content: bool) -> Node:
        """Describes an object, and returns it. The caller has checked the access to its key."""
        key, rights = operation.path.encode(), self._rights
        version = operation.version if operation.HasField("version") else None
        path, links = self.route(key) if operation.follow_links and version is None else (key, [])
        text = path.decode()
        if links and not rights.inherits_read(text) and (with_content or not rights.may_stat(text)):
            rights.require(text, Action.READ, exact=True)
        if links and path.endswith(b"/") and not key.endswith(b"/"):
            raise NotFound(f"{shortened(operation.path)} is a symbolic link to a directory")
        try:
            node = find_version(self._tree, path, version)
        except NotFound:
            if not links:
                raise
            raise NotFound(f"symbolic link {links[-1].quoted} leads to no such file") from None
        self._describe(key, node, links, entry, with_content)
        return node

    def _describe(
        self, key: bytes, node: Node, links: list[Node], entry: ns.NamedInode, with_content: bool
    ) -> None:
        """Fills in `entry` with the object `node`, which `key` has reached through `links`."""
        describe_object(self._tree, node, entry, with_content=with_content)
        entry.inode.mtime_ns = self._times.modified_ns(node)
        if links:
            entry.path, entry.resolved_path = key.decode(), node.path.decode()
            entry.inode.version = 0  # The target's version does not belong to this key.
            entry.inode.mtime_ns = max(entry.inode.mtime_ns, *map(self._times.modified_ns, links))

    def list_page(self, query: ns.ReadOperation, limit: int, result: ns.OperationResult) -> None:
        """Lists objects like `listing.list_page`, but follows links, and omits broken ones."""
        tree, last, nbytes = self._tree, query.cursor, 0
        lookups_max = tree.lookups + _VISITED_MAX
        for key, node, links in self._walk(query.path.encode(), query.recursive, query.cursor):
            is_full = len(result.entries) >= limit or nbytes > _PAGE_BYTES_MAX
            if (is_full and node) or (tree.lookups > lookups_max and last != query.cursor):
                result.cursor = last
                return
            tree.lookups += 1
            last = key
            if node is not None and not (node.inode.implicit and query.recursive):
                self._describe(key, node, links, entry := result.entries.add(), False)
                nbytes += entry.ByteSize()
                tree.lookups += len(node.inode.extents) >> 14

    def _walk(self, prefix: bytes, recursive: bool, after: bytes) -> Iterator[_Listed]:
        base, start = prefix[: prefix.rfind(b"/") + 1], max(after, prefix)
        try:
            path, links = self.route(base)
        except NotFound:
            return
        if links:
            self._rights.require((path + prefix[len(base) :]).decode(), Action.LIST, exact=True)
        if (directory := self._tree.exact(path)) is None or not start.startswith(prefix):
            return
        top = _Listed(base, directory, links)
        if base == prefix > after and not directory.inode.implicit:
            yield top
        pending = [self._entries(top, start)]
        while pending:
            if (listed := next(pending[-1], None)) is None:
                pending.pop()
            elif listed.key.startswith(prefix):
                if listed.key > after:
                    yield listed
                if recursive and listed.node and listed.key.endswith(b"/"):
                    pending.append(self._entries(listed, start))
            else:
                return

    def _entries(self, directory: _Listed, start: bytes) -> Iterator[_Listed]:
        """Yields a directory's entries in order, from the one that contains `start`.

        A link to a directory gets a final "/", so it sorts later than its stored name.
        """
        tree, (base, parent, links) = self._tree, directory
        assert parent is not None, "only a directory has entries"
        first = start[len(base) :] if start.startswith(base) else b""
        first = first[: first.find(b"/") + 1 or None]
        delayed: list[bytes] = []

        def delay(name: bytes) -> None:
            if tree.exact(parent.path + name + b"/") is None:
                heapq.heappush(delayed, base + name + b"/")

        def behind(key: bytes) -> _Listed:
            listed = self._behind_link(key.removesuffix(b"/"))
            if listed.key == key + b"/":
                delay(key[len(base) :])
            return listed if listed.key == key else _Listed(key, None, links)

        tree.lookups += tree.rows.depth
        for end, byte in enumerate(first[:PATH_BYTES_MAX]):
            earlier = tree.exact(parent.path + first[:end]) if end and byte <= _SLASH else None
            if earlier is not None and earlier.inode.kind == SYMLINK:
                delay(first[:end])
        for name, number in scan_entries(tree.rows, parent.number, first):
            while delayed and delayed[0] <= base + name:
                yield behind(heapq.heappop(delayed))
            node = Node(parent.path + name, number, tree.inode(number)) if number else None
            is_link = node is not None and node.inode.kind == SYMLINK
            yield behind(base + name) if is_link else _Listed(base + name, node, links)
        yield from map(behind, sorted(delayed))

    def _behind_link(self, key: bytes) -> _Listed:
        try:
            path, links = self.route(key)
        except (NotFound, PermissionDenied):
            return _Listed(key, None, [])
        if not path.endswith(b"/") and (file := find_object(self._tree, path)) is not None:
            is_visible = self._rights.may_stat(path.decode()) and file.inode.kind != SYMLINK
            return _Listed(key, file if is_visible else None, links)
        directory = self._tree.exact(_directory(path))
        if directory is None or not self._rights.allows(Action.LIST, directory.path.decode()):
            return _Listed(key, None, links)
        return _Listed(key + b"/", directory, links)


def _directory(path: bytes) -> bytes:
    return path.removesuffix(b"/") + b"/"


def _within(path: str, limits: list[tuple[str, ...]], key: bytes) -> bytes:
    """Returns `path` if it starts with a prefix from each of `limits`, or else `path` plus "/" if
    that does. Raises PermissionDenied otherwise."""
    for candidate in (path, path + "/"):
        if all(map(candidate.startswith, limits)):
            return candidate.encode()
    raise PermissionDenied(
        f"a symbolic link in {shortened(key.decode())} leads outside the prefixes of the access "
        "key that made or moved it"
    )
