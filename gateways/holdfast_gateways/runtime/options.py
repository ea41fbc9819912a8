"""Command-line options that several gateways have, but not all."""

from typing import Annotated

import typer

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
