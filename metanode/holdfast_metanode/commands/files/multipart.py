"""Multipart uploads: parts are written in any order, and then become one file atomically."""

from __future__ import annotations

from holdfast_kvstore.errors import InvalidArgument, Unsupported
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace import rules
from holdfast_kvstore.namespace.editor import new_inode
from holdfast_kvstore.namespace.rules import check_file_size
from holdfast_kvstore.namespace.translation import copied_source, part_of
from holdfast_kvstore.namespace.tree import FILE, Node
from holdfast_kvstore.objects import extents as layout
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.extents import FileExtent
from holdfast_kvstore.objects.limits import EXTENTS_MAX, PARTS_MAX
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.copy import find_source
from holdfast_metanode.commands.files.permissions import creator_of
from holdfast_metanode.commands.files.rules import describe_new, new_file, packed
from holdfast_metanode.state.namespace.extent_pages import flattened, is_paged
from holdfast_metanode.state.namespace.extent_tree import check_extent_count, count_extents
from holdfast_proto import namespace_pb2 as ns

_UPLOAD_BYTES_MAX = 48 << 10
_PART_XATTR_BYTES_MAX = 512


@declare(
    ops.CreateUpload, lambda m, t, c: ops.CreateUpload(t, c, m.attributes), needs=(Action.CREATE,)
)
def create_upload(batch: Batch, operation: ops.CreateUpload, result: ns.OperationResult) -> None:
    """Starts an upload, and notes the attributes of the future file."""
    uploads = batch.uploads(operation.target.volume)
    rules.new_path(operation.target)
    rules.set_attributes(ns.Inode(), operation.attributes)
    upload = ns.UploadRecord(
        id=batch.new_id().hex(),
        path=operation.target.path,
        created_at_ms=batch.now_ms,
        attributes=operation.attributes,
        creator=creator_of(batch, operation.target),
    )
    if not upload.attributes.set_metadata:
        upload.attributes.metadata.clear()
    if not upload.attributes.set_tags:
        upload.attributes.tags.clear()
    upload.attributes.DiscardUnknownFields()
    if upload.ByteSize() > _UPLOAD_BYTES_MAX:
        raise InvalidArgument(f"the attributes of an upload exceed {_UPLOAD_BYTES_MAX} bytes")
    uploads.create(upload)
    result.uploads.append(upload)


@declare(
    ops.PutPart,
    lambda m, t, c: ops.PutPart(t, c, m.upload, part_of(m), m.pieces),
    needs=(Action.CREATE,),
)
def put_part(batch: Batch, operation: ops.PutPart, result: ns.OperationResult) -> None:
    """Adds a part, or replaces the one of the same number."""
    batch.uploads(operation.target.volume).get(operation.upload, operation.target.path)
    extents = batch.slices.extents_of(operation.pieces, operation.target.volume, 0)
    _store_part(batch, operation, extents, extents[-1].end if extents else 0, result)


@declare(
    ops.CopyPart,
    lambda m, t, c: ops.CopyPart(t, c, copied_source(m, t), m.upload, part_of(m), m.offset, m.size),
    needs=(Action.CREATE,),
    source_needs=(Action.READ,),
)
def copy_part(batch: Batch, operation: ops.CopyPart, result: ns.OperationResult) -> None:
    """Adds or replaces a part whose content is a range of another file. The data is shared."""
    source, start = find_source(batch, operation), operation.offset
    if start + operation.size > source.size:
        raise InvalidArgument(f"the range ends beyond the source's {source.size} bytes")
    if start < len(source.inline) or source.kind != FILE:
        raise Unsupported("a part cannot share inline data: read the range and write it again")
    if is_paged(source.extents) and count_extents(source.extents) > EXTENTS_MAX:
        raise Unsupported(
            f"the source has more than the {EXTENTS_MAX} separately written ranges that an upload "
            "can share: read the range and write it again"
        )
    packed = flattened(batch.writer, source.extents, start, start + operation.size)
    extents = layout.clip(layout.unpack(packed), start, start + operation.size)
    batch.other_work += len(packed) >> 7
    _store_part(batch, operation, layout.moved(extents, -start), operation.size, result)


def _store_part(
    batch: Batch,
    operation: ops.PutPart | ops.CopyPart,
    extents: list[FileExtent],
    size: int,
    result: ns.OperationResult,
) -> None:
    uploads = batch.uploads(operation.target.volume)
    upload = uploads.get(operation.upload, operation.target.path)
    number, attributes = operation.part.number, operation.part.attributes
    if not 1 <= number <= PARTS_MAX:
        raise InvalidArgument(f"the part number is {number}, and must be 1 to {PARTS_MAX}")
    if attributes.ByteSize() > _PART_XATTR_BYTES_MAX:
        raise InvalidArgument(f"the attributes of a part exceed {_PART_XATTR_BYTES_MAX} bytes")
    part = new_inode(FILE, batch.now_ms)
    part.extents, part.size = packed(extents), size
    part.etag = rules.checked_etag(operation.part.etag) or batch.new_id().hex()
    part.xattrs.update(attributes.xattrs)
    uploads.put_part(upload, number, part)
    Node(upload.path.encode(), number, part).describe(result.entry)


@declare(
    ops.CompleteUpload,
    lambda m, t, c: ops.CompleteUpload(t, c, m.upload, m.parts, m.attributes, m.etag),
    needs=(Action.CREATE,),
    makes_version=True,
)
def complete_upload(
    batch: Batch, operation: ops.CompleteUpload, result: ns.OperationResult
) -> None:
    """Joins the named parts, or all of them if none is named. The others are dropped."""
    editor, uploads = batch.editor(operation.target.volume), batch.uploads(operation.target.volume)
    upload = uploads.get(operation.upload, operation.target.path)
    _, replaced = rules.find_replaced(editor, operation.target)
    stored = dict(uploads.parts(upload))
    batch.other_work += len(stored)
    extents: list[FileExtent] = []
    size = 0
    for part in _chosen(operation, stored):
        extents += layout.moved(layout.unpack(part.extents), size)
        check_extent_count(len(extents))
        size += part.size
        check_file_size(size)
    inode = new_file(editor, operation.target, replaced)
    inode.extents, inode.size = packed(extents), size
    rules.set_attributes(inode, upload.attributes)
    rules.set_attributes(inode, operation.attributes)
    released = sum(part.size for part in stored.values())
    # Store the file before removing the parts, so that the slices always have a reference.
    node = rules.store_file(editor, operation.target, operation.etag, inode, replaced, released)
    describe_new(editor, operation.target, node, replaced, result)
    uploads.remove(upload)


def _chosen(operation: ops.CompleteUpload, stored: dict[int, ns.Inode]) -> list[ns.Inode]:
    last = 0
    for wanted in operation.parts:
        if wanted.number <= last:
            raise InvalidArgument("the parts of an upload must be named in ascending order")
        last = wanted.number
        if last not in stored or wanted.etag not in ("", stored[last].etag):
            raise InvalidArgument(
                f"part {last} was not uploaded, or has another ETag", reason=Reason.NO_PART
            )
    return [stored[wanted.number] for wanted in operation.parts] or list(stored.values())


@declare(
    ops.AbortUpload,
    lambda m, t, c: ops.AbortUpload(t, c, m.upload),
    needs=(Action.CREATE,),
    grows=False,
)
def abort_upload(batch: Batch, operation: ops.AbortUpload, result: ns.OperationResult) -> None:
    """Drops an upload and its parts."""
    uploads = batch.uploads(operation.target.volume)
    uploads.remove(uploads.get(operation.upload, operation.target.path))
