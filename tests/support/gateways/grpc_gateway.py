"""A gRPC gateway in the test's own process."""

from contextlib import contextmanager

import grpc

from holdfast_gateways.grpc.daemon import GrpcGateway
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from tests.support.gateways.storage_client import NO_PROXY, Storage


@contextmanager
def own_gateway(served, volume, listener=None, **settings):
    """Yields a gateway in this process, and a client of it."""
    listener = listener or Listener("127.0.0.1:0")
    upstream = Upstream(served.address, metadata_s=30)
    gateway = GrpcGateway(GatewayConfig(upstream, listener, **settings))
    address = gateway.address = gateway.start()
    if listener.certificate is None:
        channel = grpc.insecure_channel(address, NO_PROXY)
    else:
        credentials = grpc.ssl_channel_credentials(listener.certificate.read_bytes())
        channel = grpc.secure_channel(address, credentials, NO_PROXY)
    try:
        with channel:
            yield gateway, Storage(channel, served.key, volume)
    finally:
        gateway.stop()
