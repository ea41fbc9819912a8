"""`holdfast gateway grpc`."""

from __future__ import annotations

from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import Gateway


def create(config: GatewayConfig) -> Gateway:
    """Serve the gRPC API holdfast.v1.Storage until SIGTERM.

    The gateway needs only the cluster's address. Each call brings its own key. With --token, the
    audit log trusts the callers' addresses. Any number of gateways can run side by side.

    Example: [bold]holdfast gateway grpc --address meta-1:7300 --ca-cert ca.pem[/]
    """
    from holdfast_gateways.grpc.daemon import GrpcGateway

    return GrpcGateway(config)
