"""Changes the content of a file in place."""

from __future__ import annotations

from holdfast_kvstore.errors import ConditionFailed, InvalidArgument
from holdfast_kvstore.objects import extents as layout
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.limits import RANGES_MAX, RETURNED_EXTENTS_MAX
from holdfast_metanode.commands.files import operations as ops
from holdfast_metanode.commands.files import rules
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.translation import data_of
from holdfast_metanode.state import levels
from holdfast_metanode.state.namespace import catalog, versions
from holdfast_metanode.state.namespace.editor import Editor, has_level
from holdfast_metanode.state.namespace.extent_pages import END, flattened, is_paged
from holdfast_metanode.state.namespace.extent_tree import ExtentTree, check_extent_count
from holdfast_metanode.state.namespace.slices import check_file_size
from holdfast_metanode.state.namespace.tree import Node
from holdfast_proto import namespace_pb2 as ns

_REPORTED_BYTES_MIN, _REPORTED_BYTES_MAX = 512 << 10, 1 << 30
_S3_XATTR = "s3.content-type"
"""Every object that the S3 gateway stores has it."""
_CONTENT_METADATA = ("mtime", "md5chksum", "s3cmd-attrs", "md5", "sha1", "sha256", "checksum")
"""The names under which sync tools and most programs keep the time or a hash of the content."""
_CONTENT_XATTRS = ("s3.content", "s3.content-encoding")
"""Where the S3 gateway keeps the checksums and the encoding of a file's bytes."""


@declare(
    ops.Write,
    lambda m, t, c: ops.Write(t, c, data_of(m), m.offset),
    needs=(Action.WRITE,),
    makes_version=True,
)
def write(batch: Batch, operation: ops.Write, result: ns.OperationResult) -> None:
    """Overwrites a range. A gap before it reads as zeros."""
    node = rules.find_regular_file(batch.editor(operation.target.volume), operation.target)
    _write_at(batch, operation, node, operation.offset, result)


@declare(
    ops.Append,
    lambda m, t, c: ops.Append(t, c, data_of(m)),
    needs=(Action.WRITE,),
    makes_version=True,
)
def append(batch: Batch, operation: ops.Append, result: ns.OperationResult) -> None:
    """Writes at the end that the file has when the command is applied."""
    node = rules.find_regular_file(batch.editor(operation.target.volume), operation.target)
    offset = node.inode.size
    _write_at(batch, operation, node, offset, result)
    result.position = offset


def _write_at(
    batch: Batch,
    operation: ops.Write | ops.Append,
    node: Node,
    offset: int,
    result: ns.OperationResult,
) -> None:
    inode = node.inode
    new = batch.slices.extents_of(operation.data.pieces, operation.target.volume, offset)
    if operation.data.inline:
        rules.check_inline(operation.data, offset)
        end = offset + len(operation.data.inline)
        _write_inline(inode, offset, operation.data.inline)
    elif new:
        end = new[-1].end
    else:
        node.describe(result.entry)
        return
    extents = ExtentTree(batch.writer, inode.extents)
    extents.splice(offset, end, new)
    store_content(
        batch.editor(operation.target.volume), node, extents, max(inode.size, end), result
    )


def _write_inline(inode: ns.Inode, offset: int, data: bytes) -> None:
    before = inode.inline[:offset].ljust(offset, b"\0")
    inode.inline = before + data + inode.inline[offset + len(data) :]


def _cut(inode: ns.Inode, extents: ExtentTree, size: int) -> None:
    inode.inline = inode.inline[:size]
    extents.splice(size, END)


def _read_update(
    message: ns.WriteOperation, target: ops.Target, context: ops.Context
) -> ops.Update:
    return ops.Update(
        target,
        context,
        data_of(message),
        message.offset,
        message.ranges,
        message.kept_bytes if message.HasField("kept_bytes") else None,
        message.new_size if message.HasField("new_size") else None,
        message.size_min,
        message.attributes,
    )


@declare(ops.Update, _read_update, needs=(Action.WRITE,), makes_version=True)
def update(batch: Batch, operation: ops.Update, result: ns.OperationResult) -> None:
    """Cuts the file, writes ranges in order, and sets its size and attributes, all at once.

    The result has the new layout, unless that is large.
    """
    editor = batch.editor(operation.target.volume)
    node = rules.find_regular_file(editor, operation.target)
    if len(operation.ranges) > RANGES_MAX:
        raise InvalidArgument(f"an update can write at most {RANGES_MAX} ranges")
    inode = node.inode
    extents, size = ExtentTree(batch.writer, inode.extents), inode.size
    if operation.kept_bytes is not None:
        size = min(size, operation.kept_bytes)
        _cut(inode, extents, size)
    is_rewritten = size == 0
    if operation.data.inline:
        rules.check_inline(operation.data, operation.inline_offset)
        _write_inline(inode, operation.inline_offset, operation.data.inline)
        end = operation.inline_offset + len(operation.data.inline)
        extents.splice(operation.inline_offset, end)
        size = max(size, end)
    size = _write_ranges(batch, operation, inode, extents, size)
    check_file_size(size := max(size, operation.size_min))
    if operation.new_size is not None:
        check_file_size(size := operation.new_size)
        _cut(inode, extents, size)
    result.previous_etag = inode.etag
    store_content(editor, node, extents, size, result, operation.attributes, is_rewritten)
    if result.extent_count <= RETURNED_EXTENTS_MAX:
        node.describe(result.entry, with_content=True)
        result.entry.inode.extents = flattened(batch.writer, inode.extents)


def _write_ranges(
    batch: Batch, operation: ops.Update, inode: ns.Inode, extents: ExtentTree, size: int
) -> int:
    """Changes `extents` in place, and returns the new size. A hole does not extend the file."""
    data, added = batch.slices.extents_of(operation.data.pieces, operation.target.volume, 0), 0
    batch.other_work += len(operation.ranges)
    for written in operation.ranges:
        start = size if written.at_end else written.offset
        check_file_size(end := start + written.length)
        if written.is_hole:
            if covered := len(inode.inline[start:end]):
                _write_inline(inode, start, bytes(covered))
            extents.splice(start, end)
        elif written.length:
            first = written.data_offset
            if not data or first + written.length > data[-1].end:
                raise InvalidArgument("a range of the update lies beyond its data")
            new = layout.moved(layout.clip(data, first, first + written.length), start - first)
            check_extent_count(added := added + len(new))
            extents.splice(start, end, new)
            size = max(size, end)
    return size


@declare(
    ops.Truncate,
    lambda m, t, c: ops.Truncate(t, c, m.size),
    needs=(Action.WRITE,),
    grows=False,
    makes_version=True,
)
def truncate(batch: Batch, operation: ops.Truncate, result: ns.OperationResult) -> None:
    """Sets the size. What is added reads as zeros."""
    editor = batch.editor(operation.target.volume)
    node = rules.find_regular_file(editor, operation.target)
    check_file_size(operation.size)
    extents = ExtentTree(batch.writer, node.inode.extents)
    _cut(node.inode, extents, operation.size)
    store_content(editor, node, extents, operation.size, result, None, not operation.size)


@declare(
    ops.Compact,
    lambda m, t, c: ops.Compact(t, c, m.pieces, m.offset, m.layout_digest),
    needs=(Action.WRITE, Action.READ),
)
def compact(batch: Batch, operation: ops.Compact, result: ns.OperationResult) -> None:
    """Replaces a range by a contiguous copy of it, unless it has changed since it was read.

    The content stays the same, and so do the ETag, the times and the change log.
    """
    editor = batch.editor(operation.target.volume)
    node = rules.find_regular_file(editor, operation.target)
    inode, start = node.inode, operation.offset
    new = batch.slices.extents_of(operation.pieces, operation.target.volume, start)
    if not new:
        raise InvalidArgument("a compaction needs data")
    end, extents = new[-1].end, ExtentTree(batch.writer, inode.extents)
    digest = layout.layout_digest(inode.inline, extents.between(start, end), start, end)
    editor.tree.lookups += extents.loaded // 4
    if end > inode.size or digest != operation.layout_digest:
        raise ConditionFailed(f"{node.quoted} changed while it was being compacted")
    extents.splice(start, end, new)
    set_extents(editor, inode, extents)
    editor.update(node.number, inode)


def store_content(
    editor: Editor,
    node: Node,
    extents: ExtentTree,
    size: int,
    result: ns.OperationResult,
    attributes: ns.AttributeUpdate | None = None,
    is_rewritten: bool = False,
) -> None:
    """Stores a file that was changed in place. Raises before it changes anything.

    With versioning, the old content stays if it was put as a whole, or if none of it is left.
    """
    inode = node.inode
    set_extents(editor, inode, extents)
    _advise_compaction(inode, extents, result)
    inode.mtime_ns = inode.ctime_ns = editor.now_ms * 1_000_000
    if inode.metadata or inode.xattrs:
        _drop_description(editor, inode, is_rewritten and inode.size > 0)
    if attributes is not None:
        rules.set_attributes(inode, attributes)
    old = None
    if editor.volume.versioning and (not inode.edited or (is_rewritten and inode.size)):
        old = node._replace(inode=editor.tree.inode(node.number))
    retained = versions.is_retained(editor, old)
    catalog.check_quotas(
        editor.volume, editor.usage, size - (0 if retained else inode.size), retained
    )
    editor.count(size - inode.size, 0)
    inode.version = versions.begin_version(editor, node.path, old)
    inode.size, inode.edited = size, True
    inode.hole_bytes = max(0, size - len(inode.inline) - extents.stored_bytes)
    inode.etag, inode.stored_at_ms = editor.log.next_etag(), editor.now_ms
    editor.update(node.number, inode)
    node.describe(result.entry)
    editor.tree.lookups += extents.loaded // 4
    editor.log.append("write", node)


def _drop_description(editor: Editor, inode: ns.Inode, is_replaced: bool) -> None:
    """Removes what described the old content.

    In S3, metadata belongs to one content, and clients keep checksums in it under any name. The
    labels that other programs have given a file stay, unless none of its content does.
    """
    if not has_level(editor.writer, levels.RECOVERY):
        return
    if is_replaced or _S3_XATTR in inode.xattrs:
        inode.metadata.clear()
    for name in [it for it in inode.metadata if it.lower() in _CONTENT_METADATA]:
        del inode.metadata[name]
    for name in _CONTENT_XATTRS:
        inode.xattrs.pop(name, None)


def set_extents(editor: Editor, inode: ns.Inode, extents: ExtentTree) -> None:
    """Changes only `inode`, which the caller then stores. Raises InvalidArgument."""
    inode.extents = extents.pack(editor.slices.pages, editor.volume.tenant_number)
    is_counted = is_paged(inode.extents)
    inode.replaced_bytes = inode.replaced_bytes + extents.dropped_bytes if is_counted else 0


def _advise_compaction(inode: ns.Inode, extents: ExtentTree, result: ns.OperationResult) -> None:
    """Only the whole layout shows which slices are mostly dead. If it lies in pages, the writer is
    told to look once an eighth of the file has been replaced, which spreads that cost evenly."""
    result.extent_count = extents.count
    if not is_paged(inode.extents):
        result.dead_bytes = layout.dead_bytes(extents.between(0, END))
        return
    start, result.changed.end = extents.changed
    result.changed.start = min(start, result.changed.end)
    due_bytes = min(max(extents.stored_bytes // 8, _REPORTED_BYTES_MIN), _REPORTED_BYTES_MAX)
    if inode.replaced_bytes >= due_bytes:
        result.dead_bytes, inode.replaced_bytes = inode.replaced_bytes, 0
