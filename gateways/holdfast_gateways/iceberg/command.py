"""`holdfast gateway iceberg`."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_gateways.runtime.options import SchemaRegistries
from holdfast_kvstore.settings.option_parsers import size_option

S3Url = Annotated[
    str,
    typer.Option(
        help="Where the catalog's clients reach the S3 gateway. Required.",
        metavar="URL",
        show_default=False,
    ),
]
MaintenanceMemory = Annotated[
    int,
    size_option(
        "Memory for the maintenance of a table, such as 8GiB.", least=256 << 20, show_default="2GiB"
    ),
]
WorkerMemory = Annotated[
    int,
    size_option(
        "Memory for the processes that run tenants' requests; one tenant gets half.",
        least=512 << 20,
        show_default="4GiB",
    ),
]


def create(
    config: GatewayConfig,
    s3_url: S3Url = "",
    maintenance_memory: MaintenanceMemory = 2 << 30,
    worker_memory: WorkerMemory = 4 << 30,
    schema_registry: SchemaRegistries = None,
) -> Gateway:
    """Serve the Iceberg REST catalog until SIGTERM.

    A warehouse is a volume. Engines read and write a table's files through the S3 gateway, with
    short-lived keys from the catalog. Any number of gateways can run side by side.

    Example: [bold]holdfast gateway iceberg --address meta-1:7300 --s3-url https://s3:7320[/]
    """
    from holdfast_gateways.iceberg.daemon import IcebergGateway
    from holdfast_gateways.tables.maintainer import MaintenanceLimits

    maintenance = MaintenanceLimits(memory_bytes=maintenance_memory)
    return IcebergGateway(config, s3_url, maintenance, worker_memory, schema_registry or ())
