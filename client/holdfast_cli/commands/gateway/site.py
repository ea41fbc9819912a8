"""`holdfast gateway site`. It has its own certificates, so it takes none of the shared options."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from holdfast import Tls
from holdfast.errors import ConfigInvalid
from holdfast.local_cluster.gateway_kinds import SITE_GATEWAY
from holdfast_cli.connection import connection_of
from holdfast_cli.options import MetricsListen, MetricsToken
from holdfast_gateways.runtime.metrics import MetricsEndpoint
from holdfast_kvstore.security.secret import load_secret
from holdfast_kvstore.settings.addresses import split_address


def command(
    context: typer.Context,
    listen: Annotated[
        str, typer.Option(help="Address to serve on, always with mutual TLS.", metavar="HOST:PORT")
    ] = f"127.0.0.1:{SITE_GATEWAY.port}",
    metrics_listen: MetricsListen = None,
    metrics_token: MetricsToken = None,
) -> None:
    """Link this cluster with other sites until SIGTERM.

    The gateway needs the cluster secret. Other sites and this cluster's metadata nodes must reach
    it at the address of `holdfast site init`.

    Example: [bold]holdfast gateway site --listen 0.0.0.0:7380 --secret file:cluster.secret[/]
    """
    from holdfast_gateways.site.daemon import serve

    try:
        split_address(listen)
    except ValueError as error:
        raise ConfigInvalid(f"the listen address {error}") from None
    connection = connection_of(context)
    address, secret = connection.required("address"), load_secret(connection.required("secret"))
    tls = Tls(Path(connection.ca_file)) if connection.ca_file else None
    serve(address, secret, listen, tls, MetricsEndpoint(metrics_listen, metrics_token))
