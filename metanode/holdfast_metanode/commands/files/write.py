"""Changes the content or the attributes of a file in place."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

from holdfast_kvstore.errors import ConditionFailed, FailedPrecondition, InvalidArgument
from holdfast_kvstore.namespace import files, rules
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.translation import data_of, read_set_attributes, read_update
from holdfast_kvstore.namespace.tree import SYMLINK, Node
from holdfast_kvstore.objects import extents as layout
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.limits import RANGES_MAX, RETURNED_EXTENTS_MAX
from holdfast_metanode.commands.files.content import StoredContent, set_extents
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.permissions import rights_of
from holdfast_metanode.commands.files.rules import describe, find_target
from holdfast_metanode.state.namespace.editor import VolumeEditor
from holdfast_metanode.state.namespace.extent_pages import flattened
from holdfast_metanode.state.namespace.extent_tree import ExtentTree
from holdfast_proto import namespace_pb2 as ns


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
    editor, data = batch.editor(operation.target.volume), operation.data
    new = batch.slices.extents_of(data.pieces, operation.target.volume, offset)
    if not (data.inline or new):
        node.describe(result.entry)
        return
    content = StoredContent(batch, editor, node.inode, result)
    if data.inline:
        rules.check_inline(data, offset)
        content.write_inline(offset, data.inline)
        end = offset + len(data.inline)
    else:
        content.extents.splice(offset, end := new[-1].end, new)
    files.store_content(editor, node, content, max(node.inode.size, end))
    _describe(editor, node, content, result)


@declare(ops.Update, read_update, needs=(Action.WRITE,), makes_version=True)
def update(batch: Batch, operation: ops.Update, result: ns.OperationResult) -> None:
    """Applies a mount's changes to a file. The result has the new layout, unless it is large."""
    editor = batch.editor(operation.target.volume)
    is_unchanged = _has_unchanged_ranges(batch, editor, operation)
    target = replace(operation.target, if_match="") if is_unchanged else operation.target
    node = rules.find_regular_file(editor, target)
    content = StoredContent(batch, editor, node.inode, result)
    result.previous_etag = node.inode.etag
    files.update(editor, operation, node, content)
    _describe(editor, node, content, result)
    if result.extent_count <= RETURNED_EXTENTS_MAX:
        node.describe(result.entry, with_content=True)
        result.entry.inode.extents = flattened(batch.writer, node.inode.extents)


def _has_unchanged_ranges(batch: Batch, editor: VolumeEditor, operation: ops.Update) -> bool:
    """Returns whether an update's ranges, which must be in order, match its layout digest."""
    if not (operation.layout_digest and operation.ranges) or not editor.rules.checks_ranges:
        return False
    node = rules.find_regular_file(editor, replace(operation.target, if_match=""))
    # A match would confirm a guess of the inline bytes.
    if not rights_of(batch, operation.target.volume).allows(Action.READ, operation.target.path):
        return False
    ranges = [(it.offset, it.offset + it.length) for it in operation.ranges[:RANGES_MAX]]
    if any(end > start for (_, end), (start, _) in pairwise(ranges)):
        return False
    rules.check_file_size(ranges[-1][1])
    # The digest of a hole stays the same when a truncation removes the hole.
    if ranges[-1][1] > max(node.inode.size, operation.size_min):
        return False
    inline, extents = node.inode.inline, ExtentTree(batch.writer, node.inode.extents)
    digests = [layout.layout_digest(inline, extents.between(*it), *it) for it in ranges]
    editor.tree.lookups += extents.loaded // 4
    return layout.joined_digest(digests) == operation.layout_digest


@declare(
    ops.Truncate,
    lambda m, t, c: ops.Truncate(t, c, m.size),
    needs=(Action.WRITE,),
    grows=False,
    makes_version=True,
)
def truncate(batch: Batch, operation: ops.Truncate, result: ns.OperationResult) -> None:
    """Sets a file's size. Any added range reads as zeros."""
    editor = batch.editor(operation.target.volume)
    node = rules.find_regular_file(editor, operation.target)
    rules.check_file_size(operation.size)
    content = StoredContent(batch, editor, node.inode, result)
    content.cut(operation.size)
    files.store_content(editor, node, content, operation.size, is_rewritten=not operation.size)
    _describe(editor, node, content, result)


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
    # The server cannot verify that the copy has the same content, so diffs must list the file.
    editor.add_path("write", node)


def _describe(
    editor: VolumeEditor, node: Node, content: StoredContent, result: ns.OperationResult
) -> None:
    node.describe(result.entry)
    editor.tree.lookups += content.extents.loaded // 4


@declare(ops.SetAttributes, read_set_attributes, needs=(Action.WRITE,))
def set_attributes(batch: Batch, operation: ops.SetAttributes, result: ns.OperationResult) -> None:
    """Changes the mode, owner, times, metadata, tags or extended attributes."""
    editor = batch.editor(operation.target.volume)
    node = find_target(editor.tree, operation.target)
    is_followed = operation.target.as_object and operation.target.version is None
    if is_followed and node.inode.kind == SYMLINK and editor.rules.refuses_vain_changes:
        raise FailedPrecondition(
            f"{node.quoted} is a symbolic link, which has the tags and the ACL of its target: use "
            "the key that it leads to"
        )
    files.set_attributes(editor, operation, node)
    describe(editor.tree, operation.target, node, result)
