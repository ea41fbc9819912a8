"""`holdfast gateway`: runs one gateway in the foreground."""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from holdfast import Tls
from holdfast.cli.connection import connection_of
from holdfast.cli.options import (
    MetricsListen,
    MetricsToken,
    duration,
    home_expanded,
    whole_duration,
)
from holdfast.errors import ConfigInvalid
from holdfast.gateways._server.config import GatewayConfig, Listener, Upstream
from holdfast.gateways._server.metrics import MetricsEndpoint
from holdfast.gateways.s3.config import DEFAULT_REGION, S3Config
from holdfast_kvstore.bearer import GATEWAY_TOKEN
from holdfast_kvstore.secret import load_secret

app = typer.Typer(help="Serve the cluster through another protocol.", no_args_is_help=True)

Listen = Annotated[
    str,
    typer.Option(
        help="Address to serve on. Any host other than loopback needs TLS.", metavar="HOST:PORT"
    ),
]
Certificate = Annotated[
    Path | None,
    typer.Option(
        help="PEM certificate chain of the gateway; turns on TLS.", callback=home_expanded
    ),
]
PrivateKey = Annotated[
    Path | None, typer.Option(help="PEM private key of that certificate.", callback=home_expanded)
]
CallsMax = Annotated[
    int, typer.Option(help="Calls in progress; further ones are refused.", min=1, max=4096)
]
ClientsMax = Annotated[
    int, typer.Option(help="Keys that stay connected to the cluster.", min=1, max=4096)
]
StallTimeout = Annotated[
    float,
    typer.Option(
        help="Cancel a call whose caller sends or reads nothing for this long, such as 2m.",
        parser=duration(0.1),
        metavar="TIME",
    ),
]
Grace = Annotated[
    float,
    typer.Option(
        help="How long calls may continue after SIGTERM.", parser=duration(0), metavar="TIME"
    ),
]
Token = Annotated[
    str,
    typer.Option(
        help="Where the gateway token is: file:PATH or env:NAME.",
        metavar="REFERENCE",
        show_default="derived from the cluster secret",
    ),
]
Domains = Annotated[
    list[str] | None,
    typer.Option(
        help="Host name of the gateway, so that BUCKET.NAME addresses a bucket. May be repeated.",
        metavar="NAME",
        show_default="localhost",
    ),
]
ConnectionsMax = Annotated[
    int, typer.Option(help="Open connections; further ones wait.", min=1, max=65_536)
]


def _upstream(context: typer.Context) -> Upstream:
    connection = connection_of(context)
    tls = Tls(Path(connection.ca_file)) if connection.ca_file else None
    return Upstream(connection.required("address"), tls, connection.deadline_s)


@app.command("grpc")
def grpc_gateway(
    context: typer.Context,
    listen: Listen = "127.0.0.1:7310",
    token: Annotated[
        str,
        typer.Option(
            help="A gateway token, as file:PATH or env:NAME, for the audit log.",
            metavar="REFERENCE",
            show_default=False,
        ),
    ] = "",
    tls_cert: Certificate = None,
    tls_key: PrivateKey = None,
    max_calls: CallsMax = 128,
    max_clients: ClientsMax = 64,
    stall_timeout: StallTimeout = 60.0,
    grace: Grace = 5.0,
    metrics_listen: MetricsListen = None,
    metrics_token: MetricsToken = None,
) -> None:
    """Serve the gRPC API holdfast.v1.Storage until SIGTERM.

    The gateway needs only the cluster's address. Each call brings its own key. With --token, the
    audit log trusts the callers' addresses. Any number of gateways can run side by side.

    Example: [bold]holdfast gateway grpc --address meta-1:7300 --ca-cert ca.pem[/]
    """
    from holdfast.gateways._server.key_lookup import token_from
    from holdfast.gateways.grpc.daemon import serve  # Other commands start faster without it.

    listener = Listener(listen, tls_cert, tls_key)
    upstream = replace(_upstream(context), token=token_from(token) if token else None)
    metrics = MetricsEndpoint(metrics_listen, metrics_token)
    serve(
        GatewayConfig(
            upstream, listener, max_calls, max_clients, stall_timeout, grace, metrics=metrics
        )
    )


@app.command("s3")
def s3_gateway(
    context: typer.Context,
    listen: Listen = "127.0.0.1:7320",
    token: Token = "",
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
    tls_cert: Certificate = None,
    tls_key: PrivateKey = None,
    max_connections: ConnectionsMax = 1024,
    max_calls: CallsMax = 128,
    max_clients: ClientsMax = 64,
    stall_timeout: StallTimeout = 60.0,
    grace: Grace = 5.0,
    metrics_listen: MetricsListen = None,
    metrics_token: MetricsToken = None,
) -> None:
    """Serve the S3 API until SIGTERM.

    A bucket is a volume, and requests are signed with access keys. The gateway verifies them with
    the help of a token from `holdfast gateway token`. Any number of gateways can run side by side.

    Example: [bold]holdfast gateway s3 --address meta-1:7300 --token file:gateway.token[/]
    """
    from holdfast.gateways._server.key_lookup import token_from, token_from_secret
    from holdfast.gateways.s3.daemon import serve

    listener = Listener(listen, tls_cert, tls_key)
    upstream, secret = _upstream(context), connection_of(context).secret
    if not token and not secret:
        raise ConfigInvalid(
            "the S3 gateway needs a token: create one with `holdfast gateway token`, and pass "
            "--token file:PATH or env:NAME"
        )
    metrics = MetricsEndpoint(metrics_listen, metrics_token)
    shared = GatewayConfig(
        upstream, listener, max_calls, max_clients, stall_timeout, grace, metrics=metrics
    )
    source = token_from(token) if token else token_from_secret(secret)
    serve(S3Config(shared, source, domain or ["localhost"], region, max_connections, anonymous_key))


@app.command("console")
def console_gateway(
    context: typer.Context,
    listen: Listen = "127.0.0.1:7330",
    tls_cert: Certificate = None,
    tls_key: PrivateKey = None,
    session_idle: Annotated[
        float,
        typer.Option(
            help="End a session after this long without a request.",
            parser=duration(10),
            metavar="TIME",
            show_default="30m",
        ),
    ] = 1800.0,
    session_life: Annotated[
        float,
        typer.Option(
            help="End a session after this long in any case.",
            parser=duration(10),
            metavar="TIME",
            show_default="12h",
        ),
    ] = 43_200.0,
    max_calls: CallsMax = 128,
    max_clients: ClientsMax = 64,
    stall_timeout: StallTimeout = 60.0,
    grace: Grace = 5.0,
    metrics_listen: MetricsListen = None,
    metrics_token: MetricsToken = None,
) -> None:
    """Serve the web console until SIGTERM.

    The console needs only the cluster's address. Operators log in with a token from
    `holdfast admin-token`, and tenants with their own keys.

    Example: [bold]holdfast gateway console --address meta-1:7300 --ca-cert ca.pem[/]
    """
    from holdfast.gateways.console.daemon import serve
    from holdfast.gateways.console.sessions import SessionLimits

    listener = Listener(listen, tls_cert, tls_key)
    metrics = MetricsEndpoint(metrics_listen, metrics_token)
    config = GatewayConfig(
        _upstream(context), listener, max_calls, max_clients, stall_timeout, grace, metrics=metrics
    )
    serve(config, SessionLimits(session_idle, session_life))


@app.command("token")
def gateway_token(
    context: typer.Context,
    expires_in: Annotated[
        int,
        typer.Option(
            help="The token's lifetime, such as 90d; at most 3650 days.",
            parser=whole_duration(),
            metavar="TIME",
            show_default="365d",
        ),
    ] = 365 * 86_400,
) -> None:
    """Print a token with which an S3 gateway looks up the secrets of access keys.

    The token is derived from the cluster secret, and permits nothing else. It cannot be revoked
    before it expires, except by rotating the secret.

    Example: [bold]holdfast gateway token > gateway.token[/]
    """
    secret = load_secret(connection_of(context).required("secret"))
    print(GATEWAY_TOKEN.issue(secret, int(time.time()), expires_in))
