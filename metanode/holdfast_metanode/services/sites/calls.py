"""Relays calls between sites, checks transfers, and translates the ids of volumes."""

from __future__ import annotations

from collections.abc import Callable

import grpc
import grpc.aio

from holdfast_kvstore.cluster.sites import LINK_OPTIONS, checked_reply, link_credentials
from holdfast_kvstore.errors import Busy, InvalidArgument, PermissionDenied, Unavailable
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
_DEADLINE_S = 1.9
"""The deadline of a relayed call. It is shorter than a client's deadline, so that the client gets
this node's error instead of its own timeout."""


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


class Relay:
    """Calls from a metadata node to its own site gateway.

    Both ends identify themselves with the site's certificate.
    """

    def __init__(self) -> None:
        self._address = ""
        self._channel: grpc.aio.Channel | None = None

    async def call(self, local: pb.LocalSite, call: pb.SiteCall) -> pb.SiteReply:
        """Raises the call's error, or Unavailable if the gateway does not respond."""
        info = local.info
        if self._channel is None or self._address != info.address:
            credentials = link_credentials(info, local.private_key, info.certificate)
            self._channel = grpc.aio.secure_channel(info.address, credentials, LINK_OPTIONS)
            self._address = info.address
        method = self._channel.unary_unary(
            "/holdfast.v1.SiteGateway/Relay", pb.SiteCall.SerializeToString, pb.SiteReply.FromString
        )
        try:
            return checked_reply(await method(call, timeout=_DEADLINE_S))
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED:
                raise Busy("the site gateway has too many calls in progress") from None
            raise Unavailable(
                f"the gateway of site {info.name!r} at {info.address} did not respond "
                f"({error.code().name}): is `holdfast gateway site` running?"
            ) from None

    async def links(self, local: pb.LocalSite) -> dict[str, pb.LinkStatus]:
        """Returns the gateway's view of each peer."""
        return dict((await self.call(local, pb.SiteCall(status=True))).links)
