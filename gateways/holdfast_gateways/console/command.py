"""`holdfast gateway console`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import typer

from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_kvstore.settings.option_parsers import time_option


def _oidc(help_text: str, metavar: str) -> Any:
    return typer.Option(help=help_text, metavar=metavar, rich_help_panel="Single sign-on")


def create(
    config: GatewayConfig,
    session_idle: Annotated[
        float,
        time_option("End a session after this long without a request.", 10, show_default="30m"),
    ] = 1800.0,
    session_life: Annotated[
        float, time_option("End a session after this long in any case.", 10, show_default="12h")
    ] = 43_200.0,
    oidc_issuer: Annotated[str, _oidc("The OIDC issuer that people sign on with.", "URL")] = "",
    oidc_client_id: Annotated[str, _oidc("The console's client id at the issuer.", "ID")] = "",
    oidc_client_secret: Annotated[
        str, _oidc("Its secret, if it has one: file:PATH or env:NAME.", "REFERENCE")
    ] = "",
    oidc_ca_cert: Annotated[
        Path | None, _oidc("The issuer's CA, instead of the system's.", "PATH")
    ] = None,
    oidc_token_url: Annotated[
        str, _oidc("The token endpoint, if it is on another host than the issuer.", "URL")
    ] = "",
    oidc_scopes: Annotated[str, _oidc("Scopes besides openid, such as email,groups.", "LIST")] = "",
    oidc_role: Annotated[str, _oidc("The role that the login page suggests.", "TENANT/NAME")] = "",
) -> Gateway:
    """Serve the web console until SIGTERM.

    The console needs only the cluster's address. Operators log in with a token from
    `holdfast admin-token`, and tenants with their own keys or through single sign-on.

    Example: [bold]holdfast gateway console --address meta-1:7300 --ca-cert ca.pem[/]
    """
    from holdfast_gateways.console.daemon import Console
    from holdfast_gateways.console.sessions import SessionLimits
    from holdfast_gateways.console.sign_on import SignOn, SignOnConfig

    oidc = SignOnConfig(
        issuer=oidc_issuer,
        client_id=oidc_client_id,
        client_secret=oidc_client_secret,
        ca_file=oidc_ca_cert,
        token_url=oidc_token_url,
        scopes=oidc_scopes,
        role=oidc_role,
    )
    sign_on = None if oidc == SignOnConfig() else SignOn(oidc)
    return Console(config, SessionLimits(session_idle, session_life), sign_on)
