"""Calls this site's own gateway, through which metadata nodes reach other sites."""

from __future__ import annotations

import grpc
import grpc.aio

from holdfast_kvstore.cluster.sites import LINK_OPTIONS, checked_reply, link_credentials
from holdfast_kvstore.errors import Busy, Unavailable
from holdfast_proto import sites_pb2 as pb

_DEADLINE_S = 1.9
"""The deadline of a relayed call. It is shorter than a client's deadline, so that the client gets
this node's error instead of its own timeout."""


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
