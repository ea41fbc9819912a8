"""Applies changes to the cache, using the same handlers as the metadata nodes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from holdfast._volumes.posix.cache import Cache
from holdfast._volumes.posix.cached_rows import UncachedError
from holdfast_kvstore.namespace import files, names, rules, translation
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.editor import Editor
from holdfast_kvstore.namespace.tree import DIRECTORY, Node
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation
DEFERRED_BYTES_MAX = 4 << 20
"""Changes of a larger file are not deferred, because the cache would have to hold all of it."""
_FILLED_BYTES_MAX = 128 << 10
"""A write that leaves a gap is still deferred if the gap ends before this offset. The gap is filled
with zeros. SQLite's index file has such gaps."""
ON_INODES = (_Kind.UPDATE, _Kind.SET_ATTRIBUTES, _Kind.LOCK)
"""The kinds of change that affect one inode. All other kinds change names."""


class Chosen(NamedTuple):
    """The time, inode number and ETag of a change, which the cluster normally assigns."""

    ctime_ns: int
    inode: int
    """The number of the inode that the change creates."""
    etag: str = ""


class KeptContentError(Exception):
    """An update keeps some of the old content, which must be read first."""

    def __init__(self, kept_bytes: int) -> None:
        super().__init__(kept_bytes)
        self.kept_bytes = kept_bytes


class MemoryContent:
    """The `Content` of a small file. Small gaps are zero-filled, and others raise UncachedError.

    `kept` is the part of the old content that the update keeps, and `etag` is the old content's
    ETag. `data` is what the update writes. If `etag` is None, the update must keep nothing.
    """

    def __init__(self, kept: bytes, etag: str | None, data: bytes) -> None:
        self.buffer, self.etag, self.data = bytearray(kept), etag, data
        self.has_filled = False
        """Whether a gap was filled with zeros."""
        self.updated = b""

    def cut(self, size: int) -> None:
        del self.buffer[size:]

    def write_inline(self, offset: int, data: bytes) -> None:
        if offset + len(data) > DEFERRED_BYTES_MAX:
            raise UncachedError
        self._fill(offset)
        self.buffer[offset : offset + len(data)] = data

    def open_data(self, operation: ops.Update) -> int:
        return len(self.data)

    def write(self, start: int, end: int, data_offset: int) -> None:
        self.write_inline(start, self.data[data_offset : data_offset + end - start])

    def punch(self, start: int, end: int) -> None:
        raise UncachedError

    def finish(self, size: int) -> int:
        self._fill(size)
        self.updated = bytes(self.buffer)
        return size

    def _fill(self, end: int) -> None:
        if end > len(self.buffer):
            if end > _FILLED_BYTES_MAX:
                raise UncachedError
            self.buffer += bytes(end - len(self.buffer))
            self.has_filled = True


def defer(cache: Cache, message: _Kind, chosen: Chosen, content: MemoryContent | None) -> Node:
    """Applies a deferred change to the cache, and returns the resulting or deleted inode.

    If the change is invalid or the cache lacks a row, it raises before it changes anything.
    """
    cache.rows.refuses_outdated = True
    try:
        return _apply(cache, message, chosen, content)
    finally:
        cache.rows.refuses_outdated = False


def _apply(
    cache: Cache, message: _Kind, chosen: Chosen, content: MemoryContent | None = None
) -> Node:
    _check_within(cache.prefix, message)
    read, handler = _HANDLERS[message.kind]
    operation = translation.translate(message, read)
    editor = Editor(cache.tree, cache.rows, chosen.ctime_ns // 1_000_000)
    editor.changed_at_ns, editor.granted_inode, editor.chosen_etag = chosen
    editor.tree.check_parent(message.path.encode(), message.parent)
    node = handler(editor, operation) if content is None else handler(editor, operation, content)
    editor.save()
    if message.kind == _Kind.SYMLINK:
        # A link's `link_limit` never applies to the key that created the link.
        cache.plain_links.add(node.number)
    elif node.number not in cache.rows.inodes:
        cache.contents.pop(node.number)
    return node


def follow(cache: Cache, message: _Kind, result: ns.NamedInode) -> None:
    """Applies a committed change to the cache. If this raises, the cache must be emptied."""
    number, inode = result.number, result.inode
    if message.kind not in ON_INODES:
        _apply(cache, message, Chosen(inode.ctime_ns, number))
    if message.kind == _Kind.DELETE or number not in cache.rows.inodes:
        return
    row = ns.Inode()
    row.CopyFrom(inode)
    row.inline = row.extents = b""
    row.ClearField("link_limit")  # Only a read shows whether the limit applies to this key.
    if row.kind == DIRECTORY:  # Keep the cached counts, which may include later changes.
        known = cache.tree.inode(number)
        row.size, row.subdirectories = known.size, known.subdirectories
    cache.rows.add_inode(number, row)


def _check_within(prefix: str, message: _Kind) -> None:
    """Raises UncachedError if a change is outside the subtree, or could create or remove an
    implicit parent directory."""
    places = [(message.path, message.kind in ON_INODES or message.parent)]
    if message.kind in (_Kind.LINK, _Kind.RENAME):
        places.append((message.source, message.kind == _Kind.LINK or message.source_parent))
    for path, is_guarded in places:
        is_top = path == prefix and message.kind not in ON_INODES
        if is_top or not (is_guarded and path.startswith(prefix)) or message.by_number:
            raise UncachedError


def _delete(editor: Editor, operation: ops.Delete) -> Node:
    node, entry = names.find_deleted(editor, operation), ns.NamedInode()
    names.delete(editor, operation, node, entry)
    entry.inode.ctime_ns = editor.changed_at_ns
    return Node(node.path, node.number, entry.inode)


def _set_attributes(editor: Editor, operation: ops.SetAttributes) -> Node:
    node = editor.tree.find_guarded(operation.target.path.encode(), operation.target.inode)
    files.set_attributes(editor, operation, node)
    return node


def _update(editor: Editor, operation: ops.Update, content: MemoryContent) -> Node:
    node = rules.find_regular_file(editor, operation.target)
    size, etag = node.inode.size, node.inode.etag
    kept = size if operation.kept_bytes is None else min(size, operation.kept_bytes)
    if content.etag is None and kept:
        raise KeptContentError(kept)
    if content.etag not in (None, etag) or kept != len(content.buffer):
        raise UncachedError
    content.etag = etag
    files.update(editor, operation, node, content)
    return node


_HANDLERS: dict[int, tuple[translation.Read[Any], Callable[..., Node]]] = {
    _Kind.CREATE: (translation.read_create, names.create),
    _Kind.MKDIR: (translation.read_mkdir, names.mkdir),
    _Kind.SYMLINK: (translation.read_symlink, names.symlink),
    _Kind.LINK: (translation.read_link, names.link),
    _Kind.RENAME: (translation.read_rename, names.rename),
    _Kind.DELETE: (translation.read_delete, _delete),
    _Kind.SET_ATTRIBUTES: (translation.read_set_attributes, _set_attributes),
    _Kind.UPDATE: (translation.read_update, _update),
}
