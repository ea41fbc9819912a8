"""The options that every `holdfast gateway NAME` has."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from holdfast.errors import ConfigInvalid
from holdfast.local_cluster.gateway_kinds import GatewayKind
from holdfast_cli.connection import connection_of
from holdfast_cli.options import MetricsListen, MetricsToken, path_option
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream, default_workers
from holdfast_gateways.runtime.metrics import MetricsEndpoint
from holdfast_kvstore.settings.option_parsers import time_option

Listen = Annotated[
    str,
    typer.Option(
        help="Address to serve on. Any host other than loopback needs TLS.", metavar="HOST:PORT"
    ),
]
SiteListen = Annotated[
    str, typer.Option(help="Address to serve on, always with mutual TLS.", metavar="HOST:PORT")
]
Certificate = Annotated[
    Path | None, path_option("PEM certificate chain of the gateway; turns on TLS.")
]
PrivateKey = Annotated[Path | None, path_option("PEM private key of that certificate.")]
CallsMax = Annotated[
    int, typer.Option(help="Calls in progress; further ones are refused.", min=1, max=4096)
]
ClientsMax = Annotated[
    int, typer.Option(help="Keys that stay connected to the cluster.", min=1, max=4096)
]
StallTimeout = Annotated[
    float,
    time_option(
        "Cancel a call whose caller sends or reads nothing for this long, such as 2m.", 0.1
    ),
]
Grace = Annotated[float, time_option("How long calls may continue after SIGTERM.", 0)]
Workers = Annotated[
    int | None,
    typer.Option(
        help="Processes behind the port. Each has the --max limits to itself.",
        min=1,
        max=256,
        show_default="one for each core, up to 8; with a --max option, 1",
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
Check = Annotated[
    bool,
    typer.Option(
        "--check",
        help="Check the options and the files that they name, and exit. Uses no network.",
    ),
]


def with_shared_options(kind: GatewayKind, create: Callable[..., Any]) -> Callable[..., None]:
    """Returns a Typer command with the shared options, and those of `create`.

    `create` takes the `GatewayConfig` that the shared options describe, and then its own options.
    """
    shared = dict(inspect.signature(_config, eval_str=True).parameters)
    del shared["kind"]
    shared["listen"] = shared["listen"].replace(default=f"127.0.0.1:{kind.port}")
    if not kind.is_stateless:
        del shared["workers"]
    if kind.token == "unused":
        shared = {it: shared[it] for it in ("context", "listen", "metrics_listen", "metrics_token")}
        shared["listen"] = shared["listen"].replace(annotation=SiteListen)
    elif kind.token == "required":
        shared["token"] = shared["token"].replace(annotation=RequiredToken)
    _, *own = inspect.signature(create, eval_str=True).parameters.values()

    def run(*, check: Check = False, **options: Any) -> None:
        from holdfast_gateways.runtime.workers import serve

        if missing := kind.missing_extra():
            raise ConfigInvalid(missing)
        config = _config(kind, **{name: options.pop(name) for name in shared})
        if check:
            config.metrics.check()
            create(config, **options).stop()
            typer.echo(f"the options of the {kind.name} gateway are valid")
        else:
            serve(partial(create, **options), config)

    context, listen, *others = shared.values()
    others.append(inspect.signature(run, eval_str=True).parameters["check"])
    parameters = [one.replace(kind=one.KEYWORD_ONLY) for one in (context, listen, *own, *others)]
    run.__doc__ = create.__doc__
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
    workers: Workers = None,
    max_calls: CallsMax = 128,
    max_clients: ClientsMax = 64,
    stall_timeout: StallTimeout = 60.0,
    grace: Grace = 5.0,
    metrics_listen: MetricsListen = None,
    metrics_token: MetricsToken = None,
) -> GatewayConfig:
    from holdfast_gateways.runtime.key_lookup import token_from, token_from_secret

    listener = Listener(listen, tls_cert, tls_key, has_own_tls=kind.token == "unused")
    connection = connection_of(context)
    address = connection.required("address")
    secret = connection.required("secret") if kind.token == "unused" else ""
    source = token_from(token) if token else token_from_secret(secret) if secret else None
    if source is None and kind.token == "required":
        if not connection.secret:
            raise ConfigInvalid(
                f"the {kind.name} gateway needs a token: create one with `holdfast gateway token`, "
                "and pass --token file:PATH or env:NAME"
            )
        source = token_from_secret(connection.secret)
    upstream = Upstream(address, connection.tls, connection.deadline_s, token=source)
    # Each worker enforces the --max-* limits separately, so N workers would allow N times as much.
    # If the user has set such a limit, the gateway therefore defaults to a single worker.
    sources = [context.get_parameter_source(it) for it in context.params if it.startswith("max_")]
    is_limited = any(it is not None and it.name != "DEFAULT" for it in sources)
    return GatewayConfig(
        upstream,
        listener,
        max_calls,
        max_clients,
        stall_timeout,
        grace,
        metrics=MetricsEndpoint(metrics_listen, metrics_token),
        workers=workers or (default_workers() if kind.is_stateless and not is_limited else 1),
        secret=secret,
    )
