"""Keeps a gateway in the cluster's list, where clients and `holdfast status` find it."""

from __future__ import annotations

import secrets
import socket
from contextlib import suppress
from threading import Event, Thread

import structlog

from holdfast import GatewayClient
from holdfast.errors import HoldfastError
from holdfast_kvstore.settings.addresses import split_address
from holdfast_proto import gateway_pb2 as pb

INTERVAL_S = 1.0
_REFUSED_INTERVAL_S = 60.0
"""After the cluster has refused the token, or if it is too old to list gateways."""
DEADLINE_S = 3.0
_LEAVE_S = 1.0
_LOG = structlog.get_logger("gateway")


class Announcer:
    """Announces a gateway from `start` until `stop`.

    If clients find the gateway through the list, it `is_required`: `start` then waits for the first
    announcement, and raises if the cluster refuses it.
    """

    def __init__(self, protocol: str, *, is_required: bool = False) -> None:
        self._protocol, self._is_required = protocol, is_required
        self._client: GatewayClient
        self._me = pb.LiveGateway(instance=secrets.token_hex(8))
        self._error: HoldfastError | None = None
        self._stopping = Event()
        self._thread = Thread(target=self._run, name="gateway-announcer", daemon=True)

    def start(self, client: GatewayClient, address: str, tls: bool) -> None:
        """Announces that the gateway serves at `address`."""
        host, port = split_address(address)
        if host in ("0.0.0.0", "::"):
            address = f"{socket.gethostname()}:{port}"
        self._client, self._me.address, self._me.tls = client, address, tls
        if self._is_required and (refusal := self._try_announce()):
            raise refusal
        self._thread.start()

    def stop(self) -> None:
        """Leaves the list. If the cluster does not respond, the lease runs out instead."""
        self._stopping.set()
        self._thread.join(2 * DEADLINE_S if self._is_required else _LEAVE_S)

    def announce(self) -> pb.GatewayList:
        """Renews the lease, and returns the gateways of the same protocol."""
        announcement = pb.GatewayAnnouncement(protocol=self._protocol, gateway=self._me)
        return self._client.announce(announcement)

    def _try_announce(self) -> HoldfastError | None:
        """Returns the error if trying again at once would not help."""
        try:
            self.announce()
        except HoldfastError as error:
            if type(error) is not type(self._error) and not self._stopping.is_set():
                _LOG.warning("cannot announce the gateway to the cluster", reason=error.message)
            self._error = error
            return None if error.retryable else error
        self._error = None
        return None

    def _run(self) -> None:
        pause_s = INTERVAL_S if self._is_required else 0.0
        while not self._stopping.wait(pause_s):
            is_hopeless = self._try_announce() and not self._is_required
            pause_s = _REFUSED_INTERVAL_S if is_hopeless else INTERVAL_S
        with suppress(HoldfastError):
            self._client.announce(pb.GatewayAnnouncement(gateway=self._me, is_leaving=True))
