"""Keeps a gateway in the cluster's list, where clients and `holdfast status` find it."""

from __future__ import annotations

import secrets
import socket
from contextlib import suppress

from holdfast import GatewayClient
from holdfast.errors import HoldfastError
from holdfast_kvstore.runtime.jobs import Job, Jobs
from holdfast_kvstore.settings.addresses import split_address
from holdfast_proto import gateway_pb2 as pb

INTERVAL_S = 1.0
DEADLINE_S = 3.0
_REFUSED_INTERVAL_S = 60.0
"""The retry interval if the cluster has refused the token."""


class Announcer(Job):
    """Announces a gateway and its jobs.

    Set `is_required` if clients find the gateway through the list. `begin` then waits for the first
    announcement, and raises if the cluster refuses it.
    """

    name = "announce"

    def __init__(self, protocol: str, *, is_required: bool = False) -> None:
        super().__init__()
        self.is_required = is_required
        self.jobs = Jobs()
        self._protocol = protocol
        self._client: GatewayClient
        self._me = pb.LiveGateway(instance=secrets.token_hex(8))

    def begin(self, client: GatewayClient, address: str, tls: bool) -> None:
        host, port = split_address(address)
        if host in ("0.0.0.0", "::"):
            address = f"{socket.gethostname()}:{port}"
        self._client, self._me.address, self._me.tls = client, address, tls
        try:
            if self.is_required:
                self.announce()
        except HoldfastError as error:
            if not error.retryable:
                raise

    def announce(self) -> pb.GatewayList:
        """Renews the gateway lease, and returns the gateways of the same protocol."""
        jobs = self.jobs.report()
        return self._client.announce(
            pb.GatewayAnnouncement(protocol=self._protocol, gateway=self._me, jobs=jobs)
        )

    def work(self) -> float:
        try:
            self.announce()
        except HoldfastError as error:
            self.retry_s = (
                INTERVAL_S if error.retryable or self.is_required else _REFUSED_INTERVAL_S
            )
            raise
        return INTERVAL_S

    def finish(self) -> None:
        """Leaves the list. If the cluster does not respond, the lease runs out instead."""
        with suppress(HoldfastError):
            self._client.announce(pb.GatewayAnnouncement(gateway=self._me, is_leaving=True))
