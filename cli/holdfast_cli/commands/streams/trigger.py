"""`holdfast trigger`: publishes a volume's changes, or a schedule, to a topic."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

import typer

from holdfast import Trigger
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson, Yes, confirm_unless
from holdfast_cli.output.console import print_listing, say
from holdfast_kvstore.triggers import KINDS

app = typer.Typer(help="Manage triggers, which publish changes or a schedule to a topic.")
Name = Annotated[str, typer.Argument(help="The trigger's name.", metavar="NAME")]
Kinds = Annotated[
    list[str] | None,
    typer.Option(
        "--kinds",
        "--kind",
        help=f"Any of {', '.join(KINDS)}, comma-separated.",
        show_default="all",
        metavar="LIST",
    ),
]


@app.command("create")
def create(
    context: typer.Context,
    name: Name,
    topic: Annotated[str, typer.Option(help="The topic to publish to, which must exist.")],
    volume: Annotated[str, typer.Option(help="The volume whose changes are published.")] = "",
    prefix: Annotated[str, typer.Option(help="What their paths must start with.")] = "",
    suffix: Annotated[str, typer.Option(help="What their paths must end with.")] = "",
    kinds: Kinds = None,
    schedule: Annotated[
        str, typer.Option(help="A cron expression in UTC, or an interval such as 30s.")
    ] = "",
    backfill: Annotated[
        bool, typer.Option("--backfill", help="First publish the files that exist.")
    ] = False,
    replace: Annotated[
        bool, typer.Option("--replace", help="Change or resume the trigger if it exists.")
    ] = False,
) -> None:
    """Create a trigger for a volume or a schedule. It acts with the rights of your key.

    Example: [bold]holdfast trigger create images --volume raw --suffix .jpg --topic uploads[/]
    """
    with connection_of(context).cluster() as cluster:
        trigger = cluster.triggers.create(
            name,
            topic=topic,
            volume=volume,
            prefix=prefix,
            suffix=suffix,
            kinds=[kind.strip() for kind in ",".join(kinds).split(",")] if kinds else None,
            schedule=schedule,
            backfill=backfill,
            replace=replace,
        )
    say(f"trigger {name} publishes {trigger.source} to topic {topic}")


@app.command("list")
def list_triggers(context: typer.Context, as_json: AsJson = False) -> None:
    """List the triggers, with their backlog and state.

    Example: [bold]holdfast trigger list[/]
    """
    with connection_of(context).cluster() as cluster:
        triggers = cluster.triggers.list()
    columns = ("trigger", "source", "kinds", "topic", "events", "backlog", "state")
    print_listing(columns, map(_cells, triggers), map(asdict, triggers), as_json)


@app.command("delete")
def delete(context: typer.Context, name: Name, yes: Yes = False) -> None:
    """Delete a trigger. The events that it has published stay in the topic.

    Example: [bold]holdfast trigger delete images[/]
    """
    confirm_unless(yes, f"Delete trigger {name}?")
    with connection_of(context).cluster() as cluster:
        cluster.triggers.delete(name)
    say(f"deleted trigger {name}")


def _cells(it: Trigger) -> tuple[object, ...]:
    kinds = "all" if len(it.kinds) == len(KINDS) else ",".join(it.kinds) or "-"
    state = f"stopped: {it.problem}" if it.problem else "scanning" if it.is_scanning else "active"
    return it.name, it.source, kinds, it.topic, it.events, it.backlog, state
