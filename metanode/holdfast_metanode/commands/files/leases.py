"""Leases on slices: for data that is being written, and for data that is being read."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.rules import check_file_size, check_growth, find_replaced
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.slices import (
    SLICE_CHUNKS_MAX,
    STANDARD_CLASSES,
    WRITE_SECRET_BYTES,
    slice_id_of,
)
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.slice_copies import SliceOwner, find_reencoding
from holdfast_proto import namespace_pb2 as ns

ALLOCATED_MAX = 16_385
"""The most slices that one operation allocates: enough for a file of the largest size."""
_RENEWED_MAX = 4096


@declare(
    ops.Allocate,
    lambda m, t, c: ops.Allocate(t, c, m.shapes, m.size, m.takes_spaces),
    needs=(Action.CREATE,),
    audited=False,
)
def allocate(batch: Batch, operation: ops.Allocate, result: ns.OperationResult) -> None:
    """Leases new slices, and returns their write secrets.

    If the slices are for a put of `size` bytes, it first checks that the put could be committed
    now, to spare a useless upload. Without shapes, it only makes that check.
    """
    editor = batch.editor(operation.target.volume)
    volume, shapes = editor.volume, operation.shapes
    check_shapes(batch, volume, shapes, ALLOCATED_MAX)
    if operation.size or not shapes:
        check_file_size(operation.size)
        _, replaced = find_replaced(editor, operation.target)
        check_growth(editor, operation.size, replaced)
    lease_slices(batch, volume, operation, result)


def check_shapes(
    batch: Batch, owner: SliceOwner, shapes: Sequence[ns.SliceShape], count_max: int
) -> None:
    """Raises InvalidArgument unless a volume or topic can have such slices."""
    classes = len(owner.spaces)
    if any(shape.size_class >= classes for shape in shapes):
        classes = len(catalog.chunk_spaces(batch.writer, owner))
    if len(shapes) > count_max or not all(
        shape.size_class < classes and 0 < shape.chunks <= SLICE_CHUNKS_MAX for shape in shapes
    ):
        raise InvalidArgument("too many slices were requested, or one of an impossible size")


def lease_slices(
    batch: Batch,
    owner: SliceOwner,
    operation: ops.Allocate | ops.AllocateRecords,
    result: ns.OperationResult,
) -> None:
    """Leases a slice of each shape, and adds their write secrets to `result`.

    After a change of redundancy, a writer may still use the spaces of a former pool. If the writer
    sets `takes_spaces`, the result lists the current spaces. Otherwise the slices are recorded in
    every pool, since the writer may use any of them.
    """
    shapes, writer, tenant_number = operation.shapes, batch.writer, owner.tenant_number
    batch.check_storage(owner, shapes)
    others: list[str] = []
    # A writer at another site needs neither the new spaces nor the former pools. It puts chunks
    # through this site's gateway, which looks up the current pool.
    if not batch.caller.site and (change := find_reencoding(writer, tenant_number, owner.id)):
        if operation.takes_spaces:
            result.spaces.extend(catalog.chunk_spaces(writer, owner)[:STANDARD_CLASSES])
        else:
            others = [it for it in change.former if catalog.find_pool(writer, tenant_number, it)]
    for shape in shapes:
        secret = batch.new_id()[:WRITE_SECRET_BYTES]
        result.slices.append(secret)
        batch.slices.allocate(slice_id_of(secret), owner, shape, others)
    for redundancy in (owner.redundancy, *others):
        catalog.count_in_pool(writer, tenant_number, redundancy, slices=len(shapes))


@declare(ops.Renew, lambda m, t, c: ops.Renew(t, c, m.slices), needs=(), grows=False, audited=False)
def renew(batch: Batch, operation: ops.Renew, result: ns.OperationResult) -> None:
    """Keeps slices for another grace period, and returns those that have expired.

    Knowing the id of a slice is the permission to renew it.
    """
    if len(operation.slices) > _RENEWED_MAX:
        raise InvalidArgument(f"one operation can renew at most {_RENEWED_MAX} slices")
    for slice_id in operation.slices:
        if not batch.slices.renew(slice_id, batch.caller.tenant_number):
            result.slices.append(slice_id)
