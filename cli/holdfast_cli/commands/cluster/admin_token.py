"""`holdfast admin-token`: prints a bearer token for the metadata nodes' `Admin` service."""

from __future__ import annotations

import time
from typing import Annotated

import typer

from holdfast_cli.connection import connection_of
from holdfast_kvstore.security.bearer import issue_admin_token
from holdfast_kvstore.security.secret import load_secret
from holdfast_kvstore.settings.option_parsers import time_option


def admin_token(
    context: typer.Context,
    expires_in: Annotated[
        int, time_option("The token's lifetime, such as 1h; at most 30 days.")
    ] = 3600,
) -> None:
    """Print a bearer token for gRPC calls to holdfast.v1.Admin.

    The token is derived from the cluster secret, and permits all that an operator can do. It
    cannot be revoked before it expires, except by rotating the secret.

    Example: [bold]holdfast admin-token --expires-in 1h[/]
    """
    secret = load_secret(connection_of(context).required("secret"))
    print(issue_admin_token(secret, int(time.time()), expires_in))
