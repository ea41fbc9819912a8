"""Runs SQL gateways in the test's process, and stores their inputs."""

import io
from contextlib import contextmanager

import pyarrow as pa
import pyarrow.parquet as pq

from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_gateways.runtime.key_lookup import token_from_secret
from holdfast_gateways.sql.daemon import SqlGateway
from holdfast_gateways.sql.protocol import QueryLimits
from holdfast_gateways.tables.maintainer import MaintenanceLimits


@contextmanager
def running_gateway(served, *tls_files, maintenance=None, registries=(), **limits):
    token = token_from_secret(f"file:{served.secret_path}")
    config = GatewayConfig(
        Upstream(served.address, metadata_s=60, token=token),
        Listener("127.0.0.1:0", *tls_files),
        grace_s=0,
    )
    maintenance = maintenance or MaintenanceLimits(delay_s=3600)
    gateway = SqlGateway(
        config, QueryLimits(**limits), maintenance=maintenance, registries=registries
    )
    gateway.url = f"grpc+{'tls' if tls_files else 'tcp'}://{gateway.start()}"
    try:
        yield gateway
    finally:
        gateway.stop()


def put_parquet(volume, path, columns, **options):
    buffer = io.BytesIO()
    pq.write_table(pa.table(columns), buffer, **options)
    return volume.put(path, buffer.getvalue()).size


def rows(table):
    return [tuple(row.values()) for row in table.to_pylist()]
