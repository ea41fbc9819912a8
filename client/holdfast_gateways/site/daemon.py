"""Runs the link between sites as a gateway, with the metrics that all gateways have."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from holdfast import Tls
from holdfast.site_link import Observation, SiteLink
from holdfast_gateways.runtime.allocator import keep_freed_memory
from holdfast_gateways.runtime.config import Upstream
from holdfast_gateways.runtime.key_lookup import derive_token
from holdfast_gateways.runtime.metrics import GatewayMetrics, MetricsEndpoint, is_fault
from holdfast_gateways.runtime.process import run
from holdfast_kvstore.security.secret import Secret


class SiteGateway:
    """The arguments are those of `SiteLink`."""

    def __init__(
        self, address: str, secret: Secret, listen: str, tls: Tls | None, metrics: MetricsEndpoint
    ) -> None:
        self._metrics = GatewayMetrics("site", metrics)
        self._link = SiteLink(address, secret, listen, tls, self._observe)

    def start(self) -> str:
        """Starts to serve, and returns the `host:port` at which it listens."""
        self._metrics.start()
        return self._link.start()

    def stop(self) -> None:
        """Ends all calls."""
        self._link.stop()
        self._metrics.stop()

    def _observe(self, call: Observation) -> None:
        self._metrics.observe(
            call.operation,
            "ok" if call.error is None else call.error.code,
            call.seconds,
            is_fault=call.error is not None and is_fault(call.error),
            tenant=call.tenant,
            received_bytes=call.received_bytes,
            sent_bytes=call.sent_bytes,
        )


def serve(
    address: str,
    secret: Secret,
    listen: str,
    tls: Tls | None = None,
    metrics: MetricsEndpoint | None = None,
    ready_path: Path | None = None,
) -> None:
    """Serves until SIGTERM or SIGINT."""
    keep_freed_memory()
    endpoint = metrics or MetricsEndpoint()
    upstream = Upstream(address, tls, token=lambda: derive_token(secret))
    create = partial(SiteGateway, address, secret, listen, tls, endpoint)
    run("site", create, ready_path, upstream, has_tls=True)
