"""The options that every `holdfast gateway NAME` has."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any

import typer

from holdfast import Tls
from holdfast.errors import ConfigInvalid
from holdfast.local_cluster.gateway_kinds import GatewayKind
from holdfast_cli.connection import connection_of
from holdfast_cli.options import MetricsListen, MetricsToken, duration, home_expanded
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_gateways.runtime.metrics import MetricsEndpoint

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
RequiredToken = Annotated[
    str,
    typer.Option(
        help="Where the gateway token is: file:PATH or env:NAME.",
        metavar="REFERENCE",
        show_default="derived from the cluster secret",
    ),
]
OptionalToken = Annotated[
    str,
    typer.Option(
        help="A gateway token, as file:PATH or env:NAME, for the audit log.",
        metavar="REFERENCE",
        show_default=False,
    ),
]
Advertise = Annotated[
    str,
    typer.Option(
        help="Address at which clients reach this gateway, and no other.",
        metavar="HOST:PORT",
        show_default="the listen address",
    ),
]
ConnectionsMax = Annotated[
    int, typer.Option(help="Open connections; further ones wait.", min=1, max=65_536)
]


def with_shared_options(kind: GatewayKind, command: Callable[..., None]) -> Callable[..., None]:
    """Returns a Typer command with the shared options, and those of `command`.

    `command` takes the `GatewayConfig` that the shared options describe, and then its own options.
    """
    shared = dict(inspect.signature(_config, eval_str=True).parameters)
    del shared["kind"]
    shared["listen"] = shared["listen"].replace(default=f"127.0.0.1:{kind.port}")
    if kind.token == "unused":
        del shared["token"]
    elif kind.token == "required":
        shared["token"] = shared["token"].replace(annotation=RequiredToken)
    _, *own = inspect.signature(command, eval_str=True).parameters.values()

    def run(**options: Any) -> None:
        if missing := kind.missing_extra():
            raise ConfigInvalid(missing)
        config = _config(kind, **{name: options.pop(name) for name in shared})
        command(config, **options)

    context, listen, *others = shared.values()
    parameters = [one.replace(kind=one.KEYWORD_ONLY) for one in (context, listen, *own, *others)]
    run.__doc__ = command.__doc__
    run.__annotations__ = {one.name: one.annotation for one in parameters}
    run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    return run


def _config(
    kind: GatewayKind,
    context: typer.Context,
    listen: Listen,
    token: OptionalToken = "",
    tls_cert: Certificate = None,
    tls_key: PrivateKey = None,
    max_calls: CallsMax = 128,
    max_clients: ClientsMax = 64,
    stall_timeout: StallTimeout = 60.0,
    grace: Grace = 5.0,
    metrics_listen: MetricsListen = None,
    metrics_token: MetricsToken = None,
) -> GatewayConfig:
    from holdfast_gateways.runtime.key_lookup import token_from, token_from_secret

    listener = Listener(listen, tls_cert, tls_key)
    connection = connection_of(context)
    address = connection.required("address")
    source = token_from(token) if token else None
    if source is None and kind.token == "required":
        if not connection.secret:
            raise ConfigInvalid(
                f"the {kind.name} gateway needs a token: create one with `holdfast gateway token`, "
                "and pass --token file:PATH or env:NAME"
            )
        source = token_from_secret(connection.secret)
    tls = Tls(Path(connection.ca_file)) if connection.ca_file else None
    upstream = Upstream(address, tls, connection.deadline_s, token=source)
    metrics = MetricsEndpoint(metrics_listen, metrics_token)
    return GatewayConfig(
        upstream, listener, max_calls, max_clients, stall_timeout, grace, metrics=metrics
    )
