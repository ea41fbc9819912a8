"""Assembles the gRPC gateway."""

from __future__ import annotations

from holdfast_gateways.grpc import batches, blocks, bodies, files, keys, review, uploads, volumes
from holdfast_gateways.grpc.messages import DATA_BYTES_MAX
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.rpc.server import RpcGateway
from holdfast_gateways.runtime.rpc.service import Service
from holdfast_proto import review_pb2
from holdfast_proto import storage_pb2 as pb

_CONTRACT = pb.DESCRIPTOR.services_by_name["Storage"]
_METHODS = {
    **batches.METHODS,
    **blocks.METHODS,
    **bodies.METHODS,
    **files.METHODS,
    **keys.METHODS,
    **uploads.METHODS,
    **volumes.METHODS,
}
# Larger than the limit on data, so that most oversized requests get the gateway's own error.
_MESSAGE_BYTES_MAX = 2 * DATA_BYTES_MAX
_STORAGE = Service(
    _CONTRACT.full_name, _CONTRACT, _METHODS, _MESSAGE_BYTES_MAX, untimed=("Changes",)
)
_REVIEW_CONTRACT = review_pb2.DESCRIPTOR.services_by_name["Review"]
_REVIEW = Service(_REVIEW_CONTRACT.full_name, _REVIEW_CONTRACT, review.METHODS, _MESSAGE_BYTES_MAX)


class GrpcGateway(RpcGateway):
    """A server of `holdfast.v1.Storage`, `Review`, health and reflection. Raises ConfigInvalid."""

    name = "grpc"

    def __init__(self, config: GatewayConfig) -> None:
        super().__init__(config, _STORAGE, _REVIEW)
