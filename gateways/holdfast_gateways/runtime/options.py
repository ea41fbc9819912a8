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
SchemaRegistries = Annotated[
    list[str] | None,
    typer.Option(
        help="A schema registry that topics' tables may use. `file:PATH` names a file with one on "
        "each line, where a URL may have USER:PASSWORD@. Repeatable.",
        metavar="[TENANT=]URL",
    ),
]
ConnectionsMax = Annotated[
    int, typer.Option(help="Open connections; further ones wait.", min=1, max=65_536)
]
