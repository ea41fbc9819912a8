"""The handlers that change a file in place. Each raises before it changes anything."""

from __future__ import annotations

from typing import Protocol

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace import rules
from holdfast_kvstore.namespace.editor import Editor
from holdfast_kvstore.namespace.tree import Node
from holdfast_kvstore.objects.limits import RANGES_MAX
from holdfast_proto import namespace_pb2 as ns

_S3_XATTR = "s3.content-type"
"""An extended attribute that every object stored by the S3 gateway has."""
_CONTENT_METADATA = ("mtime", "md5chksum", "s3cmd-attrs", "md5", "sha1", "sha256", "checksum")
"""The user metadata keys in which sync tools commonly store a file's mtime or checksum."""
_CONTENT_XATTRS = ("s3.content", "s3.content-encoding")
"""Where the S3 gateway keeps the checksums and the encoding of a file's bytes."""


class Content(Protocol):
    """A file's content while it is edited: its extents in the cluster, or its bytes in a mount."""

    def cut(self, size: int) -> None:
        """Truncates the content to `size` bytes."""

    def write_inline(self, offset: int, data: bytes) -> None:
        """Writes bytes that the operation carries itself."""

    def open_data(self, operation: ops.Update) -> int:
        """Returns the length of the data that the operation's ranges refer to."""

    def write(self, start: int, end: int, data_offset: int) -> None:
        """Fills a range of the file with the operation's data from `data_offset` on."""

    def punch(self, start: int, end: int) -> None:
        """Makes a range a hole."""

    def finish(self, size: int) -> int:
        """Stores the layout in the inode, and returns the file's size without its holes."""


def set_attributes(editor: Editor, operation: ops.SetAttributes, node: Node) -> None:
    """Changes a file's attributes. The ETag stays, because it identifies the content."""
    inode = node.inode
    rules.set_attributes(inode, operation.attributes)
    inode.ctime_ns = _ctime_ns(editor, operation.ctime_ns)
    editor.update(node.number, inode)
    editor.tree.lookups += len(inode.extents) >> 12
    if not inode.archived_at_ms:
        editor.record("attributes", node)


def update(editor: Editor, operation: ops.Update, node: Node, content: Content) -> None:
    """Truncates the file, writes ranges in order, and sets its size and attributes, atomically."""
    if len(operation.ranges) > RANGES_MAX:
        raise InvalidArgument(f"an update can write at most {RANGES_MAX} ranges")
    size = node.inode.size
    if operation.kept_bytes is not None:
        content.cut(size := min(size, operation.kept_bytes))
    is_rewritten = size == 0
    if operation.data.inline:
        rules.check_inline(operation.data, operation.inline_offset)
        content.write_inline(operation.inline_offset, operation.data.inline)
        size = max(size, operation.inline_offset + len(operation.data.inline))
    size = _write_ranges(operation, content, size)
    rules.check_file_size(size := max(size, operation.size_min))
    if operation.new_size is not None:
        rules.check_file_size(size := operation.new_size)
        content.cut(size)
    store_content(editor, node, content, size, operation, is_rewritten=is_rewritten)


def _write_ranges(operation: ops.Update, content: Content, size: int) -> int:
    """Writes the ranges, and returns the new size. A hole does not extend the file."""
    data_bytes = content.open_data(operation)
    for written in operation.ranges:
        start = size if written.at_end else written.offset
        rules.check_file_size(end := start + written.length)
        if written.is_hole:
            content.punch(start, end)
        elif written.length:
            if written.data_offset + written.length > data_bytes:
                raise InvalidArgument("a range of the update lies beyond its data")
            content.write(start, end, written.data_offset)
            size = max(size, end)
    return size


def store_content(
    editor: Editor,
    node: Node,
    content: Content,
    size: int,
    update: ops.Update | None = None,
    *,
    is_rewritten: bool = False,
) -> None:
    """Stores a file that was changed in place.

    With versioning, the old content is kept as a version in two cases: it came from a put and has
    not been edited since, or this change overwrites all of it.
    """
    inode, stored_bytes = node.inode, content.finish(size)
    inode.mtime_ns = inode.ctime_ns = editor.now_ms * 1_000_000
    if (inode.metadata or inode.xattrs) and editor.tracks_moves:
        _drop_description(inode, is_rewritten and inode.size > 0)
    if update is not None:
        rules.set_attributes(inode, update.attributes)
        inode.ctime_ns = _ctime_ns(editor, update.ctime_ns)
    old = None
    if editor.volume.versioning and (not inode.edited or (is_rewritten and inode.size)):
        old = node._replace(inode=editor.tree.inode(node.number))
    retained = editor.is_retained(old)
    editor.check_quotas(size - (0 if retained else inode.size), retained)
    editor.count(size - inode.size, 0)
    inode.version = editor.begin_version(node.path, old)
    inode.size, inode.edited = size, True
    inode.hole_bytes = max(0, size - stored_bytes)
    inode.etag, inode.stored_at_ms = editor.next_etag(), editor.now_ms
    editor.update(node.number, inode)
    editor.record("write", node)


def _ctime_ns(editor: Editor, given_ns: int) -> int:
    """Returns a change's ctime. Prefers the mount's `given_ns`, which programs may have seen."""
    return given_ns if given_ns and editor.tracks_inodes else editor.now_ms * 1_000_000


def _drop_description(inode: ns.Inode, is_replaced: bool) -> None:
    """Removes the metadata that described the old content, such as checksums.

    All user metadata is removed if the content was replaced, or if it came from S3, whose clients
    store checksums under any name. Otherwise only the names in `_CONTENT_METADATA` are removed.
    """
    if is_replaced or _S3_XATTR in inode.xattrs:
        inode.metadata.clear()
    for name in [it for it in inode.metadata if it.lower() in _CONTENT_METADATA]:
        del inode.metadata[name]
    for name in _CONTENT_XATTRS:
        inode.xattrs.pop(name, None)
