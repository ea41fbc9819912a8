"""`holdfast gateway`: runs one gateway in the foreground.

Each gateway's package has a function `command.create`, which imports the daemon only when it is
called. Other commands therefore start fast, and work without the gateway's optional dependencies.
"""

from __future__ import annotations

import time
from importlib import import_module
from typing import Annotated

import typer

from holdfast.local_cluster.gateway_kinds import GATEWAYS
from holdfast_cli.commands.gateway.shared import with_shared_options
from holdfast_cli.connection import connection_of
from holdfast_cli.output.console import say
from holdfast_kvstore.security.bearer import GATEWAY_TOKEN
from holdfast_kvstore.security.secret import load_secret
from holdfast_kvstore.settings.option_parsers import time_option

app = typer.Typer(help="Serve the cluster through another protocol.")
for _name, _kind in GATEWAYS.items():
    _create = import_module(f"holdfast_gateways.{_name}.command").create
    app.command(_name)(with_shared_options(_kind, _create))


@app.command("token")
def gateway_token(
    context: typer.Context,
    expires_in: Annotated[
        int,
        time_option("The token's lifetime, such as 90d; at most 3650 days.", show_default="365d"),
    ] = 365 * 86_400,
) -> None:
    """Print a token with which a gateway looks up the secrets of access keys.

    The token is derived from the cluster secret, and permits nothing else. It cannot be revoked
    before it expires, except by rotating the secret.

    Example: [bold]holdfast gateway token > gateway.token[/]
    """
    secret = load_secret(connection_of(context).required("secret"))
    print(GATEWAY_TOKEN.issue(secret, int(time.time()), expires_in))


@app.command("forget")
def forget_gateway(
    context: typer.Context,
    address: Annotated[str, typer.Argument(help="Its HOST:PORT, as `holdfast status` names it.")],
) -> None:
    """Stop reporting a gateway that has died and will not be replaced.

    Example: [bold]holdfast gateway forget gateway-2:7320[/]
    """
    with connection_of(context).admin() as admin:
        admin.forget_gateway(address)
    say(f"the gateway at {address} is no longer expected to run")
