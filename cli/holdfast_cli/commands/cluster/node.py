"""`holdfast node`: manages data nodes."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast.errors import InvalidArgument
from holdfast_cli.commands.cluster.drain import wait_until_empty
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson
from holdfast_cli.output.console import human_time, inform, print_listing, say
from holdfast_cli.output.durable_capacity import durable_warnings
from holdfast_cli.output.nodes import node_table, node_values
from holdfast_kvstore.settings.option_parsers import duration, time_option

app = typer.Typer(help="Manage data nodes (operators).")
_SECONDS_MAX = 2**32 - 1
Node = Annotated[int, typer.Argument(help="The node's id, as `node list` shows it.", min=1)]


@app.command("list")
def list_nodes(context: typer.Context, as_json: AsJson = False) -> None:
    """List data nodes with their state and load.

    Example: [bold]holdfast node list[/]
    """
    with connection_of(context).admin() as admin:
        found = admin.list_nodes()
    print_listing(*node_table(found), map(node_values, found.nodes), as_json)
    for warning in durable_warnings(found):
        inform(warning.line)


@app.command("drain")
def drain(
    context: typer.Context,
    node: Node,
    wait: Annotated[
        bool, typer.Option("--wait/--no-wait", help="Wait until the node is empty.")
    ] = True,
    deadline: Annotated[float, time_option("How long to wait, such as 2h.", 1)] = 3600.0,
) -> None:
    """Migrate all blocks off a data node, which keeps serving until it is empty.

    Interrupting the wait does not stop the drain; [bold]holdfast node undrain[/] does. When the
    node is empty, run [bold]holdfast node remove[/]. A drain is refused if the durable data would
    not fit on the other nodes.

    Example: [bold]holdfast node drain 3[/]
    """
    with connection_of(context).admin() as admin:
        admin.drain_node(node)
        if wait:
            wait_until_empty(admin, node, deadline)
            say(f"node {node} is empty: it can be stopped and removed")
        else:
            say(f"node {node} is draining: see `holdfast node list`")


@app.command("undrain")
def undrain(context: typer.Context, node: Node) -> None:
    """Cancel a drain, and rebalance blocks back to the data node.

    Example: [bold]holdfast node undrain 3[/]
    """
    with connection_of(context).admin() as admin:
        admin.undrain_node(node)
    say(f"cancelled the drain of node {node}")


@app.command("maintenance")
def maintenance(
    context: typer.Context,
    host: Annotated[str, typer.Argument(help="The host, as `node list` shows it.")],
    away_s: Annotated[
        float | None,
        typer.Option(
            "--for", parser=duration(1), metavar="TIME", help="How long it may be away, such as 2h."
        ),
    ] = None,
    end: Annotated[bool, typer.Option("--end", help="End its maintenance now.")] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Accept that data is unreadable meanwhile.")
    ] = False,
) -> None:
    """Let a host reboot without a rebuild: its data nodes are not marked out for a while.

    It is refused if data would be unreadable without the host. The maintenance ends by itself.

    Example: [bold]holdfast node maintenance store-3 --for 2h[/]
    """
    if end == (away_s is not None):
        raise InvalidArgument("pass either --for with a time, such as 2h, or --end")
    with connection_of(context).admin() as admin:
        windows = admin.set_maintenance(host, int(min(away_s or 0, _SECONDS_MAX)), force=force)
    if host in windows:
        say(f"host {host} is in maintenance until {human_time(windows[host])}")
    else:
        say(f"host {host} is not in maintenance any more")


@app.command("remove")
def remove(
    context: typer.Context,
    node: Node,
    force: Annotated[
        bool, typer.Option("--force", help="Remove it even if it holds blocks, which are lost.")
    ] = False,
) -> None:
    """Remove a data node that is drained or out, or with `--force` a dead one.

    A node that is down is refused without `--force`, because it may come back with its blocks.

    Example: [bold]holdfast node remove 3[/]
    """
    with connection_of(context).admin() as admin:
        admin.remove_node(node, force)
    say(f"removed node {node}")


@app.command("weight")
def weight(
    context: typer.Context,
    node: Node,
    value: Annotated[float, typer.Argument(help="Weight relative to the other nodes.")],
) -> None:
    """Change a data node's share of the blocks, which starts a rebalance.

    Example: [bold]holdfast node weight 3 2048[/]
    """
    with connection_of(context).admin() as admin:
        admin.set_node_weight(node, value)
    say(f"set the weight of node {node} to {value:.0f}")


@app.command("split-groups")
def split_groups(
    context: typer.Context,
    factor: Annotated[int, typer.Argument(help="Number of parts for each placement group.", min=2)],
) -> None:
    """Split the placement groups of a cluster that outgrew its plan. This cannot be undone.

    No blocks move, but nodes that join later get more even shares. A new cluster has 100 groups for
    each planned node.

    Example: [bold]holdfast node split-groups 2[/]
    """
    with connection_of(context).admin() as admin:
        epoch = admin.split_groups(factor)
    say(f"split every placement group into {factor} (map epoch {epoch})")
