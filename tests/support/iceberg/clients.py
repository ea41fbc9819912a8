"""A catalog in this process, and pyiceberg's client for it."""

import contextlib
import io

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg.catalog.rest import RestCatalog

from holdfast_gateways.iceberg.daemon import IcebergGateway
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_gateways.tables.maintainer import MaintenanceLimits

ROWS = pa.table({"id": [1, 2, 3]})
WAIT_S = 60


@contextlib.contextmanager
def own_catalog(served):
    """Yields the URL of a new gateway, which leaves maintenance to the test."""
    with running_catalog(served, MaintenanceLimits(delay_s=3600)) as gateway:
        yield gateway.url


@contextlib.contextmanager
def running_catalog(served, maintenance, **options):
    config = GatewayConfig(Upstream(served.address, metadata_s=WAIT_S), Listener("127.0.0.1:0"))
    gateway = IcebergGateway(
        config, f"http://{served.gateway_address('s3')}", maintenance, **options
    )
    gateway.url = f"http://{gateway.start()}"
    try:
        yield gateway
    finally:
        gateway.stop()


def connect(url, warehouse, **login):
    patient = dict.fromkeys(("s3.connect-timeout", "s3.request-timeout"), str(WAIT_S))
    return RestCatalog("holdfast", uri=url, warehouse=warehouse, **patient, **login)


def data_files(table):
    return [task.file.file_path for task in table.scan().plan_files()]


def ids(table, **scan):
    return sorted(table.scan(**scan).to_arrow()["id"].to_pylist())


def put_rows(volume, path, rows=ROWS):
    """Stores a Parquet file, and returns its location."""
    buffer = io.BytesIO()
    pq.write_table(rows, buffer)
    volume.put(path, buffer.getvalue())
    return f"s3://{volume.name}/{path}"


def read_with_duckdb(volume, table, folder):
    """Returns the rows of the current data files. DuckDB's wheel lacks its Iceberg extension."""
    for number, location in enumerate(data_files(table)):
        content = volume.get(location.removeprefix(f"s3://{volume.name}/"))
        (folder / f"{number}.parquet").write_bytes(content)
    with duckdb.connect() as engine:
        return engine.sql(f"FROM '{folder}/*.parquet' ORDER BY id").fetchall()
