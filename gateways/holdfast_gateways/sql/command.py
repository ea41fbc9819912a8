"""`holdfast gateway sql`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated

import typer

from holdfast.errors import ConfigInvalid
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_gateways.runtime.options import Advertise, SchemaRegistries
from holdfast_kvstore.settings.option_parsers import size_option, time_option

QueriesMax = Annotated[
    int, typer.Option(help="Statements that run at once; further ones wait.", min=1, max=256)
]
QueryMemory = Annotated[
    int,
    size_option(
        "Memory that one statement may use, such as 8GiB.", least=256 << 20, show_default="2GiB"
    ),
]
QueryTimeout = Annotated[float, time_option("Time that one statement may take.", 0.1)]
QuerySpill = Annotated[
    int,
    size_option(
        "Disk space that one statement may spill to, encrypted; 0 for none.",
        most=100 << 30,
        show_default="32GiB",
    ),
]
SpillDir = Annotated[
    Path | None, typer.Option(help="Where statements spill.", show_default="$TMPDIR or /var/tmp")
]


def create(
    config: GatewayConfig,
    advertise: Advertise = "",
    max_queries: QueriesMax = 8,
    query_memory: QueryMemory = 2 << 30,
    query_timeout: QueryTimeout = 600.0,
    query_spill: QuerySpill = 32 << 30,
    spill_dir: SpillDir = None,
    schema_registry: SchemaRegistries = None,
) -> Gateway:
    """Serve SQL over Arrow Flight SQL until SIGTERM.

    Each call brings its own key. Any number of gateways can run side by side, best on the hosts of
    the data nodes. They find one another with a token from `holdfast gateway token`.

    Example: [bold]holdfast gateway sql --address meta-1:7300 --token file:gateway.token[/]
    """
    from holdfast_gateways.sql.daemon import SqlGateway
    from holdfast_gateways.sql.protocol import QueryLimits

    # Check the directory here and not in the option's parser, because `holdfast init` and Helm run
    # that parser on other machines.
    if spill_dir and not (spill_dir.is_dir() and os.access(spill_dir, os.W_OK)):
        raise ConfigInvalid(f"--spill-dir {spill_dir} is not a directory that this user can write")
    limits = QueryLimits(
        max_queries,
        query_memory,
        query_timeout,
        spill_bytes=query_spill,
        spill_directory=str(spill_dir or ""),
    )
    return SqlGateway(config, limits, advertise, registries=schema_registry or ())
