"""Keeps a gateway in the cluster's list, where clients and `holdfast status` find it."""

from __future__ import annotations

import secrets
import socket
from contextlib import closing, suppress
from threading import Event, Thread

import structlog

from holdfast import GatewayClient
from holdfast.errors import HoldfastError
from holdfast_gateways.runtime.config import Upstream
from holdfast_kvstore.settings.addresses import split_address
from holdfast_proto import gateway_pb2 as pb

_INTERVAL_S = 1.0
_REFUSED_INTERVAL_S = 60.0
"""After the cluster has refused the token, or if it is too old to list gateways."""
_DEADLINE_S = 3.0
_LEAVE_S = 1.0
_LOG = structlog.get_logger("gateway")


class Announcer:
    """Announces a gateway from `start` until `stop`. The upstream must have a token."""

    def __init__(self, protocol: str, upstream: Upstream, address: str, has_tls: bool) -> None:
        assert upstream.token is not None
        host, port = split_address(address)
        if host in ("0.0.0.0", "::"):
            address = f"{socket.gethostname()}:{port}"
        self._client = GatewayClient(upstream.address, upstream.token, _DEADLINE_S, upstream.tls)
        self._protocol = protocol
        self._me = pb.LiveGateway(instance=secrets.token_hex(8), address=address, tls=has_tls)
        self._error: HoldfastError | None = None
        self._stopping = Event()
        self._thread = Thread(target=self._run, name="gateway-announcer", daemon=True)

    def start(self, *, is_required: bool = False) -> None:
        """With `is_required`, waits for the first announcement, and raises if it is refused."""
        if is_required and (refusal := self._announce()):
            self._client.close()
            raise refusal
        self._thread.start()

    def stop(self) -> None:
        """Leaves the list. If the cluster does not respond, the lease runs out instead."""
        self._stopping.set()
        with closing(self._client):
            self._thread.join(_LEAVE_S)

    def _announce(self) -> HoldfastError | None:
        """Returns the error if trying again at once would not help."""
        try:
            self._client.announce(pb.GatewayAnnouncement(protocol=self._protocol, gateway=self._me))
        except HoldfastError as error:
            if type(error) is not type(self._error) and not self._stopping.is_set():
                _LOG.warning("cannot announce the gateway to the cluster", reason=error.message)
            self._error = error
            return None if error.retryable else error
        self._error = None
        return None

    def _run(self) -> None:
        while not self._stopping.wait(_REFUSED_INTERVAL_S if self._announce() else _INTERVAL_S):
            pass
        with suppress(HoldfastError):
            self._client.announce(pb.GatewayAnnouncement(gateway=self._me, is_leaving=True))
