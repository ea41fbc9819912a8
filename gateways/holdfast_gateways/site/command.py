"""`holdfast gateway site`."""

from __future__ import annotations

from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_kvstore.runtime.allocator import keep_freed_memory


def create(config: GatewayConfig) -> Gateway:
    """Link this cluster with other sites until SIGTERM.

    The gateway needs the cluster secret. Other sites and this cluster's metadata nodes must reach
    it at the address of `holdfast site init`.

    Example: [bold]holdfast gateway site --listen 0.0.0.0:7380 --secret file:cluster.secret[/]
    """
    from holdfast_gateways.site.daemon import SiteGateway

    keep_freed_memory()
    return SiteGateway(config)
