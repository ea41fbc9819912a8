"""Keeps a gateway in the cluster's list, where clients and other gateways find it."""

from __future__ import annotations

import secrets
from contextlib import closing, suppress
from threading import Event, Thread

import structlog

from holdfast import GatewayClient
from holdfast.errors import HoldfastError
from holdfast_gateways.runtime.config import Upstream
from holdfast_proto import gateway_pb2 as pb

_INTERVAL_S = 1.0
_DEADLINE_S = 3.0
_LOG = structlog.get_logger("gateway")


class Announcer:
    """Announces from its creation until `stop`. Raises if the cluster refuses the token."""

    def __init__(self, upstream: Upstream, address: str, has_tls: bool) -> None:
        assert upstream.token is not None
        self._client = GatewayClient(upstream.address, upstream.token, _DEADLINE_S, upstream.tls)
        self._me = pb.LiveGateway(instance=secrets.token_hex(8), address=address, tls=has_tls)
        self._stopping = Event()
        if (error := self._announce()) and not error.retryable:
            raise error
        self._thread = Thread(target=self._run, name="gateway-announcer", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Leaves the list."""
        self._stopping.set()
        self._thread.join()
        with closing(self._client), suppress(HoldfastError):  # Then the lease runs out.
            self._client.announce(pb.GatewayAnnouncement(gateway=self._me, is_leaving=True))

    def _announce(self) -> HoldfastError | None:
        try:
            self._client.announce(pb.GatewayAnnouncement(protocol="sql", gateway=self._me))
        except HoldfastError as error:
            _LOG.warning("cannot announce the gateway to the cluster", reason=error.message)
            return error
        return None

    def _run(self) -> None:
        while not self._stopping.wait(_INTERVAL_S):
            self._announce()
