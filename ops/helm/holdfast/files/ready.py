"""Exits with status 0 if the metadata node in this pod votes and has caught up.

Kubernetes' own gRPC probe cannot use TLS. The argument is a name in the node's certificate.
"""

import sys
from pathlib import Path

import grpc
from grpc_health.v1 import health_pb2

credentials = grpc.ssl_channel_credentials(Path("/etc/holdfast/secrets/ca.pem").read_bytes())
options = [("grpc.ssl_target_name_override", sys.argv[1]), ("grpc.enable_http_proxy", 0)]
with grpc.secure_channel("localhost:7300", credentials, options) as channel:
    check = channel.unary_unary(
        "/grpc.health.v1.Health/Check",
        health_pb2.HealthCheckRequest.SerializeToString,
        health_pb2.HealthCheckResponse.FromString,
    )
    try:
        reply = check(health_pb2.HealthCheckRequest(service="caught-up"), timeout=5)
    except grpc.RpcError as error:
        sys.exit(error.details())
sys.exit(reply.status != health_pb2.HealthCheckResponse.SERVING)
