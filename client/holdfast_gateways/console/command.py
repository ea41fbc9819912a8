"""`holdfast gateway console`."""

from __future__ import annotations

from typing import Annotated

from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_kvstore.settings.option_parsers import time_option


def create(
    config: GatewayConfig,
    session_idle: Annotated[
        float,
        time_option("End a session after this long without a request.", 10, show_default="30m"),
    ] = 1800.0,
    session_life: Annotated[
        float, time_option("End a session after this long in any case.", 10, show_default="12h")
    ] = 43_200.0,
) -> Gateway:
    """Serve the web console until SIGTERM.

    The console needs only the cluster's address. Operators log in with a token from
    `holdfast admin-token`, and tenants with their own keys.

    Example: [bold]holdfast gateway console --address meta-1:7300 --ca-cert ca.pem[/]
    """
    from holdfast_gateways.console.daemon import Console
    from holdfast_gateways.console.sessions import SessionLimits

    return Console(config, SessionLimits(session_idle, session_life))
