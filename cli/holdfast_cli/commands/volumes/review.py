"""`holdfast volume diff`, `merge`, `pull` and `resolve`: review a clone, and combine it with its
origin."""

from __future__ import annotations

import json
import shlex
import sys
from collections.abc import Callable
from dataclasses import asdict
from enum import StrEnum
from functools import partial
from typing import Annotated, Literal

import typer

from holdfast import Diff, Difference, MergeConflict, MergeReport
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
_NAMED_MAX = 10

Paths = Annotated[
    list[str] | None,
    typer.Option("--path", help="Only this file or directory. It can be repeated.", metavar="PATH"),
]


class _Side(StrEnum):
    CLONE = "clone"
    ORIGIN = "origin"


Exclude = Annotated[
    list[str] | None,
    typer.Option(
        help="Leave out what matches, as in .gitignore. It can be repeated.", metavar="PATTERN"
    ),
]
Prefer = Annotated[_Side | None, typer.Option(help="The side that wins each conflict.")]
DryRun = Annotated[
    bool, typer.Option("--dry-run", help="Change nothing, but report what would happen.")
]
Clone = Annotated[str, typer.Argument(help="The clone.", callback=plain_name)]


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
    exclude: Exclude = None,
    incoming: Annotated[
        bool, typer.Option("--incoming", help="Show what the clone's origin has changed.")
    ] = False,
    patch: Annotated[bool, typer.Option("--patch", help="Show text files as git does.")] = False,
    renames: Annotated[bool, typer.Option(help="Name renames, and not their single files.")] = True,
    as_json: AsJson = False,
) -> None:
    """Show what a clone has changed, or what differs between two states of a volume.

    With one argument, the clone is compared with the last state that it has shared with its origin.
    Caches, and what its file .holdfastignore names, are left out.

    Examples: [bold]holdfast volume diff agent-1 --patch[/], [bold]holdfast volume diff
    datasets@monday datasets[/]
    """
    if patch and as_json:
        raise InvalidArgument("pass either --patch or --json")
    with connection_of(context).cluster() as cluster, until_pipe_closes():
        later = None if second is None else cluster.volume(second)
        found = cluster.volume(first).diff(
            later, paths=_checked(paths), renames=renames, exclude=exclude, incoming=incoming
        )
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
        if second is None and count and not incoming:
            options = [f"--path={it}" for it in paths or ()]
            options += [*(f"--exclude={it}" for it in exclude or ()), "--reviewed", found.state]
            inform(f"{counted(count, 'change')}; to merge this state: {shlex.join(options)}")
        elif count and incoming:
            inform(f"{counted(count, 'change')}; to resolve against them: --reviewed {found.state}")
        else:
            inform(counted(count, "change"))


@app.command("merge")
def merge(
    context: typer.Context,
    clone: Annotated[str, typer.Argument(help="CLONE or CLONE@SNAPSHOT.", callback=plain_name)],
    paths: Paths = None,
    exclude: Exclude = None,
    prefer: Prefer = None,
    reviewed: Annotated[
        str | None,
        typer.Option(help="Fail unless both sides are as `diff` has seen them.", metavar="STATE"),
    ] = None,
    dry_run: DryRun = False,
    delete: Annotated[
        bool, typer.Option("--delete", help="Afterwards delete the clone and its snapshots.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Apply a clone's changes to its origin, all at once.

    Text that both have edited is merged by lines. If there are conflicts, they are listed and
    nothing changes.

    Examples: [bold]holdfast volume merge agent-1 --delete[/],
    [bold]holdfast volume merge agent-1 --path results --prefer clone[/]
    """
    with connection_of(context).cluster() as cluster:
        run = partial(
            cluster.volume(clone).merge,
            paths=_checked(paths),
            exclude=exclude,
            prefer=_side(prefer),
            reviewed=reviewed,
            dry_run=dry_run,
            delete=delete,
        )
        report = _reported(run, dry_run, as_json)
    if not as_json:
        deleted = ", and deleted the clone" * (delete and not dry_run)
        made = _made(report, dry_run)
        say(f"the merge of {clone} {made} to its origin{_won(report, prefer)}{deleted}")


@app.command("pull")
def pull(
    context: typer.Context,
    clone: Clone,
    paths: Paths = None,
    exclude: Exclude = None,
    prefer: Prefer = None,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Apply the origin's changes to a clone, all at once.

    It is a merge in the other direction. The clone keeps its own changes.

    Example: [bold]holdfast volume pull agent-1[/]
    """
    with connection_of(context).cluster() as cluster:
        run = partial(
            cluster.volume(clone).pull,
            paths=_checked(paths),
            exclude=exclude,
            prefer=_side(prefer),
            dry_run=dry_run,
        )
        report = _reported(run, dry_run, as_json)
    if not as_json:
        say(f"the pull {_made(report, dry_run)} to {clone}{_won(report, prefer)}")


@app.command("resolve")
def resolve(
    context: typer.Context,
    clone: Clone,
    paths: Annotated[list[str], typer.Argument(help="The paths of the conflicts.")],
    reviewed: Annotated[
        str | None,
        typer.Option(help="Fail if the origin has changed them since a diff.", metavar="STATE"),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Mark conflicts as resolved: the clone's version is the right one.

    First edit the files in the clone, so that they have what both sides need.

    Example: [bold]holdfast volume resolve agent-1 app.py[/]
    """
    with connection_of(context).cluster() as cluster:
        report = cluster.volume(clone).resolve(_checked(paths) or [], reviewed=reviewed)
    if as_json:
        print_json({"resolved": dict(report.conflicts), "changes": report.changes})
    else:
        _print_report(True, report, as_json)
        pulled = f", and pulled {counted(report.changes, 'change')}" * bool(report.changes)
        say(f"resolved {counted(len(report.conflicts), 'conflict')} in {clone}{pulled}")


def _side(prefer: _Side | None) -> Literal["clone", "origin"] | None:
    return None if prefer is None else "clone" if prefer is _Side.CLONE else "origin"


def _made(report: MergeReport, dry_run: bool) -> str:
    return f"{'would make' if dry_run else 'made'} {counted(report.changes, 'change')}"


def _won(report: MergeReport, prefer: _Side | None) -> str:
    count = len(report.conflicts)
    return f", and the {prefer} won {counted(count, 'conflict')}" if count else ""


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


def _reported(run: Callable[[], MergeReport], dry_run: bool, as_json: bool) -> MergeReport:
    """Runs a merge or pull, and prints its report or the conflicts that have stopped it."""
    try:
        report = run()
    except MergeConflict as error:
        _print_report(False, MergeReport(0, error.conflicts), as_json)
        raise
    _print_report(not dry_run, report, as_json)
    return report


def _print_report(is_merged: bool, report: MergeReport, as_json: bool) -> None:
    if as_json:
        print_json({"merged": is_merged, **asdict(report)})
        return
    if report.conflicts:
        table(("path", "conflict"), report.conflicts.items())
    for label, paths in (("combined", report.combined), ("excluded", report.excluded)):
        if paths:
            rest = len(paths) - _NAMED_MAX
            more = f", and {rest} more (see --json)" * (rest > 0)
            say(f"{label}: {', '.join(paths[:_NAMED_MAX])}{more}")
    for path, note in report.notes.items():
        say(f"{path}: {note}")
