"""`holdfast volume diff` and `merge`: show a clone's changes, and apply them to its origin."""

from __future__ import annotations

import json
import shlex
import sys
from collections.abc import Mapping
from dataclasses import asdict
from enum import StrEnum
from typing import Annotated

import typer

from holdfast import Diff, Difference, MergeConflict
from holdfast.errors import InvalidArgument
from holdfast_cli.commands.volumes.names import plain_name
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson
from holdfast_cli.output.console import (
    counted,
    inform,
    out,
    print_json,
    print_row,
    say,
    styled,
    table,
    until_pipe_closes,
)

app = typer.Typer()
_STYLES = {"+": "green", "-": "red", "@": "cyan", "d": "bold", "#": "yellow"}
_WIDTHS = (-7,)

Paths = Annotated[
    list[str] | None,
    typer.Option("--path", help="Only this file or directory. It can be repeated.", metavar="PATH"),
]


class _Side(StrEnum):
    CLONE = "clone"
    ORIGIN = "origin"


@app.command("diff")
def diff(
    context: typer.Context,
    first: Annotated[
        str, typer.Argument(help="A clone, or the earlier of two states.", callback=plain_name)
    ],
    second: Annotated[
        str | None, typer.Argument(help="The later VOLUME or VOLUME@SNAPSHOT.", callback=plain_name)
    ] = None,
    paths: Paths = None,
    patch: Annotated[bool, typer.Option("--patch", help="Show text files as git does.")] = False,
    renames: Annotated[bool, typer.Option(help="Name renames, and not their single files.")] = True,
    as_json: AsJson = False,
) -> None:
    """Show what a clone has changed, or what differs between two states of a volume.

    With one argument, the clone is compared with its state at its last merge, or at its creation if
    it was never merged.

    Examples: [bold]holdfast volume diff agent-1 --patch[/], [bold]holdfast volume diff
    datasets@monday datasets[/]
    """
    if patch and as_json:
        raise InvalidArgument("pass either --patch or --json")
    with connection_of(context).cluster() as cluster, until_pipe_closes():
        later = None if second is None else cluster.volume(second)
        found = cluster.volume(first).diff(later, paths=_checked(paths), renames=renames)
        if as_json:
            _print_as_json(found)
            return
        count = 0
        for change in found:
            count += 1
            if patch:
                _print_patch(found.patch(change))
            else:
                print_row((change.kind, _described(change)), _WIDTHS)
        sys.stdout.flush()
        if second is None and count:
            options = [*(f"--path={it}" for it in paths or ()), "--reviewed", found.state]
            inform(f"{counted(count, 'change')}; to merge this state: {shlex.join(options)}")
        else:
            inform(counted(count, "change"))


@app.command("merge")
def merge(
    context: typer.Context,
    clone: Annotated[str, typer.Argument(help="CLONE or CLONE@SNAPSHOT.", callback=plain_name)],
    paths: Paths = None,
    prefer: Annotated[_Side | None, typer.Option(help="The side that wins each conflict.")] = None,
    reviewed: Annotated[
        str | None,
        typer.Option(help="Fail unless the clone is as `diff` has seen it.", metavar="STATE"),
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Change nothing, but report what would happen.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Apply a clone's changes to its origin, all at once.

    If both have changed a path, the conflicts are listed and nothing changes.

    Examples: [bold]holdfast volume merge agent-1[/],
    [bold]holdfast volume merge agent-1 --path results --prefer clone[/]
    """
    with connection_of(context).cluster() as cluster:
        try:
            report = cluster.volume(clone).merge(
                paths=_checked(paths),
                prefer=None if prefer is None else "clone" if prefer is _Side.CLONE else "origin",
                reviewed=reviewed,
                dry_run=dry_run,
            )
        except MergeConflict as error:
            _print_outcome(False, 0, error.conflicts, as_json)
            raise
    _print_outcome(not dry_run, report.changes, report.conflicts, as_json)
    if not as_json:
        verb = "would make" if dry_run else "made"
        won = f", and the {prefer} won {counted(len(report.conflicts), 'conflict')}"
        changes = counted(report.changes, "change")
        say(f"the merge of {clone} {verb} {changes} to its origin{won * bool(report.conflicts)}")


def _checked(paths: list[str] | None) -> list[str] | None:
    """Normalizes --path. An empty path is refused, because it is probably an unset variable."""
    stripped = [path.removeprefix("./") for path in paths or ()]
    if "" in stripped:
        raise InvalidArgument("--path must name a file or directory: leave it out for all paths")
    return stripped or None


def _described(change: Difference) -> str:
    text = change.path
    if change.before is not None and change.kind == "renamed":
        text = f"{change.before.path} -> {text}"
    fields = [it for it in change.fields if it != "mtime" or "content" not in change.fields]
    is_plain = not fields or (change.kind, fields) == ("changed", ["content"])
    return text if is_plain else f"{text} ({', '.join(fields)})"


def _print_as_json(found: Diff) -> None:
    print(f'{{"state": {json.dumps(found.state)}, "differences": [', end="")
    for index, change in enumerate(found):
        print("," * bool(index), json.dumps(asdict(change), sort_keys=True), sep="\n  ", end="")
    print("\n]}")


def _print_patch(patch: bytes) -> None:
    """Prints a patch. On a terminal, it is colored and its control characters are escaped."""
    if not out.is_terminal:
        sys.stdout.buffer.write(patch)
        return
    for line in patch.decode(errors="backslashreplace").removesuffix("\n").split("\n"):
        say(styled(line.expandtabs(), _STYLES.get(line[:1], "")))


def _print_outcome(
    is_merged: bool, changes: int, conflicts: Mapping[str, str], as_json: bool
) -> None:
    if as_json:
        print_json({"merged": is_merged, "changes": changes, "conflicts": dict(conflicts)})
    elif conflicts:
        table(("path", "conflict"), conflicts.items())
