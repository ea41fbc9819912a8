"""`holdfast gateway s3`."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_gateways.runtime.options import ConnectionsMax
from holdfast_gateways.s3.config import DEFAULT_REGION, S3Config
from holdfast_kvstore.runtime.allocator import keep_freed_memory

Domains = Annotated[
    list[str] | None,
    typer.Option(
        help="Host name of the gateway, so that BUCKET.NAME addresses a bucket. May be repeated.",
        metavar="NAME",
        show_default="localhost",
    ),
]


def create(
    config: GatewayConfig,
    domain: Domains = None,
    region: Annotated[str, typer.Option(help="Location that buckets report.")] = DEFAULT_REGION,
    anonymous_key: Annotated[
        str,
        typer.Option(
            help="Turn on public ACLs: unsigned requests act with this access key. Loopback only.",
            metavar="KEY_ID",
            show_default=False,
        ),
    ] = "",
    max_connections: ConnectionsMax = 1024,
) -> Gateway:
    """Serve the S3 API until SIGTERM.

    A bucket is a volume, and requests are signed with access keys. The gateway verifies them with
    the help of a token from `holdfast gateway token`. Any number of gateways can run side by side.

    Example: [bold]holdfast gateway s3 --address meta-1:7300 --token file:gateway.token[/]
    """
    from holdfast_gateways.s3.daemon import S3Gateway

    token = config.upstream.token
    assert token is not None
    keep_freed_memory()
    return S3Gateway(
        S3Config(config, token, domain or ["localhost"], region, max_connections, anonymous_key)
    )
