"""The commands of `holdfast volume` that copy a volume to another object store, and back."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Annotated, Any

import typer

from holdfast import exports
from holdfast.errors import Corrupt, InvalidArgument
from holdfast_cli.commands.volumes.names import NameOrSnapshot, plain_name
from holdfast_cli.connection import connection_of
from holdfast_cli.exit_codes import ExitCode
from holdfast_cli.options import AsJson
from holdfast_cli.output.console import (
    counted,
    fields_of,
    human_bytes,
    human_time,
    inform,
    print_json,
    print_listing,
    progress_bars,
    say,
)
from holdfast_kvstore.settings.option_parsers import time_option

app = typer.Typer()
_PROBLEMS_MAX = 1000
Url = Annotated[
    str, typer.Argument(help="The export: s3://, gs://, az:// or file://, and a folder.")
]


@app.command("export")
def export(
    context: typer.Context,
    name: NameOrSnapshot,
    url: Url,
    keep: Annotated[
        int | None,
        typer.Option(help="States to keep.", min=1, show_default="as before; at first 7"),
    ] = None,
    max_age: Annotated[
        int | None, time_option("Have the cluster report the export once it is older.")
    ] = None,
    full: Annotated[bool, typer.Option("--full", help="Send all data again.")] = False,
    adopt: Annotated[
        bool,
        typer.Option("--adopt", help="Continue the export of another volume, or after a restore."),
    ] = False,
    plaintext: Annotated[
        bool,
        typer.Option("--plaintext", help="Begin an export although the cluster is encrypted."),
    ] = False,
    forget: Annotated[
        bool,
        typer.Option("--forget", help="Only delete the export's snapshot, and end its reports."),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Copy a snapshot of a volume to another object store, and later only what has changed.

    The copy is not encrypted. After an interruption, run the command again.

    Example: [bold]holdfast volume export datasets s3://backups/datasets --keep 14[/]
    """
    with connection_of(context).cluster() as cluster:
        if forget:
            exports.forget_export(cluster, name, url)
            say(f"volume {name} keeps nothing for that export now; the export itself is unchanged")
            return
        with _progress("exporting") as progress:
            report = exports.export_volume(
                cluster,
                name,
                url,
                keep=keep,
                max_age_s=max_age,
                full=full,
                adopt=adopt,
                plaintext=plaintext,
                progress=progress,
            )
    if as_json:
        print_json(_values(report.state) | fields_of(report, "is_full sent_bytes"))
    else:
        kept = counted(len(report.state.earlier) + 1, "state")
        say(
            f"exported {_text(report.state)}: sent {human_bytes(report.sent_bytes)}, keeping {kept}"
        )


@app.command("import")
def import_(
    context: typer.Context,
    url: Url,
    name: Annotated[
        str | None, typer.Argument(help="The new volume's name.", callback=plain_name)
    ] = None,
    state: Annotated[
        int | None, typer.Option(help="The state's number.", min=1, show_default="the newest")
    ] = None,
    verify: Annotated[
        bool, typer.Option("--verify", help="Only read the state, and check its checksums.")
    ] = False,
    list_states: Annotated[bool, typer.Option("--list", help="Only list the states.")] = False,
    as_json: AsJson = False,
) -> None:
    """Restore an exported state as a new volume.

    After an interruption, run the command again. --list and --verify need no cluster. If --verify
    finds damage, it names the files, and the exit status is 6.

    Examples: [bold]holdfast volume import s3://backups/datasets datasets[/],
    [bold]holdfast volume import s3://backups/datasets --verify[/]
    """
    if list_states and verify:
        raise InvalidArgument("pass --list or --verify, not both")
    if list_states:
        _list(url, as_json)
    elif verify:
        _verify(url, state, as_json)
    elif name is None:
        raise InvalidArgument("name the new volume, or pass --list or --verify")
    else:
        with connection_of(context).cluster() as cluster, _progress("importing") as progress:
            restored = exports.import_volume(cluster, url, name, number=state, progress=progress)
        if as_json:
            print_json(_values(restored))
            return
        say(f"imported {_text(restored)} as volume {name}")
        if restored.settings["lifecycle"]:
            say("its lifecycle rules are disabled, so that they delete nothing that was restored")


def _list(url: str, as_json: bool) -> None:
    damage: list[str] = []
    states = exports.list_states(url, damage.append)
    rows = [
        (it.number, it.volume, human_time(it.time_ms), it.files, human_bytes(it.used_bytes))
        for it in states
    ]
    columns = ("state", "volume", "taken", "files", "size")
    print_listing(columns, rows, map(_values, states), as_json)
    for problem in damage:
        inform(problem)
    if damage:
        raise typer.Exit(ExitCode.UNHEALTHY)


def _verify(url: str, number: int | None, as_json: bool) -> None:
    problems: list[dict[str, str]] = []
    count, state = 0, None

    def report(path: str, problem: str) -> None:
        nonlocal count
        count += 1
        problems.extend([{"path": path, "problem": problem}] * (count <= _PROBLEMS_MAX))

    try:
        with _progress("verifying") as progress:
            state = exports.verify_state(url, report, number=number, progress=progress)
    except Corrupt as error:
        report("", error.message)
    if as_json:
        found = {"ok": not count, "problems": problems, "problem_count": count}
        print_json((_values(state) if state else {}) | found)
    else:
        for each in problems:
            say(": ".join(filter(None, each.values())))
        if state is not None:
            say(f"verified {_text(state)}: {counted(count, 'problem')}")
    if count:
        raise typer.Exit(ExitCode.UNHEALTHY)


@contextmanager
def _progress(text: str) -> Iterator[Callable[[int], None]]:
    with progress_bars() as bars:
        bar, done = bars.add_task(text, total=None), 0

        def advance(nbytes: int) -> None:
            nonlocal done
            done += nbytes
            bars.update(bar, description=f"{text} {human_bytes(done)}")

        yield advance


def _values(state: exports.State) -> dict[str, Any]:
    return {"state": state.number} | fields_of(state, "volume snapshot time_ms files used_bytes")


def _text(state: exports.State) -> str:
    size = f"{counted(state.files, 'file')}, {human_bytes(state.used_bytes)}"
    return f"state {state.number} of {state.volume} ({size}, taken {human_time(state.time_ms)})"
