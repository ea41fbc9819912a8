"""`holdfast mcp`: gives an agent the files of a volume, over the Model Context Protocol."""

from __future__ import annotations

from contextlib import closing
from importlib.util import find_spec
from typing import Annotated

import typer

from holdfast.errors import ConfigInvalid
from holdfast_cli.commands.volumes.names import plain_name
from holdfast_cli.connection import connection_of


def mcp(
    context: typer.Context,
    volume: Annotated[
        str, typer.Argument(help="holdfast://VOLUME, or VOLUME@SNAPSHOT.", callback=plain_name)
    ],
    cache_mib: Annotated[
        int, typer.Option(help="Memory for the files that grep has fetched.", min=0)
    ] = 256,
) -> None:
    """Serve a volume to an agent, as an MCP server on standard input and output.

    The agent gets tools to read, search, edit, compare and undo, as far as the key permits.

    Example: [bold]holdfast --key file:agent.key mcp holdfast://agent-1[/]
    """
    if find_spec("mcp") is None:
        raise ConfigInvalid("the MCP server needs an extra: pip install '.[mcp]' in a checkout")
    from holdfast_gateways.mcp.server import VolumeServer
    from holdfast_gateways.runtime.presence import Presence

    with connection_of(context).cluster(protocol="mcp") as cluster:
        with closing(Presence(cluster.volume(volume))):
            VolumeServer(cluster, volume, cache_mib << 20).run()
