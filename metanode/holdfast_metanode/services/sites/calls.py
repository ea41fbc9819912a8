"""Checks transfers between sites, and translates the ids of volumes."""

from __future__ import annotations

from collections.abc import Callable

from holdfast_kvstore.errors import InvalidArgument, PermissionDenied
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.slices import CHUNK_BYTES, SLICE_ID_BYTES, WRITE_SECRET_BYTES
from holdfast_metanode.state.access import Caller
from holdfast_proto import sites_pb2 as pb

NAMESPACE_CALLS = {
    "read": ("Read", "batch"),
    "write": ("Write", "batch"),
    "describe": ("DescribeVolume", "volume"),
    "snapshots": ("ListVolumes", "page"),
    "update": ("UpdateVolume", "volume"),
    "snapshot": ("SnapshotVolume", "volume"),
    "rollback": ("RollbackVolume", "volume"),
    "delete_snapshot": ("DeleteVolume", "volume"),
}
"""By kind of call: its method of the `Namespace` service, and its field of the reply."""
CHANGES = ("write", "update", "snapshot", "rollback", "delete_snapshot")
_TRANSFER_BYTES_MAX = 16 << 20
_KEY_BYTES = {"fetch": SLICE_ID_BYTES + 2, "push": WRITE_SECRET_BYTES + 1}


def check_transfer(caller: Caller, call: pb.SiteCall, size_classes: int) -> None:
    """Checks a chunk transfer as a data node would: the key's permission, and the chunk keys."""
    kind = call.WhichOneof("call")
    if kind not in ("fetch", "push", "adopt"):
        return
    if not caller.may_move_chunks(action := Action.READ if kind == "fetch" else Action.WRITE):
        raise PermissionDenied(f"the access key does not permit the action '{action}'")
    if kind == "adopt":
        return
    chunks = call.fetch if kind == "fetch" else call.push
    if (
        chunks.size_class >= size_classes
        or not 0 < len(chunks.keys) * CHUNK_BYTES[chunks.size_class] <= _TRANSFER_BYTES_MAX
        or any(len(key) != _KEY_BYTES[kind] for key in chunks.keys)
    ):
        raise InvalidArgument("the transfer is too large, or names an impossible chunk")


def translate_call(call: pb.SiteCall, translate: Callable[[int], int]) -> None:
    """Replaces every id of a volume or snapshot."""
    call.volume = translate(call.volume)
    for read in call.read.operations:
        read.volume = translate(read.volume)
        read.earlier_volume = read.earlier_volume and translate(read.earlier_volume)
    for write in call.write.operations:
        write.volume = write.volume and translate(write.volume)
        write.source_volume = write.source_volume and translate(write.source_volume)
    for request in (call.describe, call.update, call.snapshot, call.rollback, call.delete_snapshot):
        if request.id:
            request.id = translate(request.id)


def translate_reply(reply: pb.SiteReply, translate: Callable[[int], int]) -> None:
    """Replaces every id of a volume or snapshot."""
    for record in (reply.volume, *reply.page.volumes):
        if record.id:
            record.id = translate(record.id)
