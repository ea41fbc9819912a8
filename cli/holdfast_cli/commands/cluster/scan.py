"""`holdfast scan`: compares the metadata with the stored chunks, and names lost files."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast_cli.connection import connection_of
from holdfast_cli.exit_codes import ExitCode
from holdfast_cli.options import AsJson
from holdfast_cli.output.console import print_json
from holdfast_cli.output.scans import message_values, show_scan


def scan(
    context: typer.Context,
    last: Annotated[
        bool, typer.Option("--last", help="Show the last scan instead of running a new one.")
    ] = False,
    delete_orphans: Annotated[
        bool,
        typer.Option(
            "--delete-orphans",
            help="Let scans delete the orphaned chunks that exist now, however many they are.",
        ),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Compare the metadata with the stored chunks, and name the files that are lost (operators).

    The exit status is 6 if a file is lost, if chunks cannot be read now, or if there are more
    orphaned chunks than interrupted writes explain.

    Example: [bold]holdfast scan --last --json | jq .lost[/]
    """
    with connection_of(context).admin() as admin:
        if delete_orphans:
            admin.approve_orphans()
        report = admin.scan(accepts_last=last)
    if as_json:
        print_json({**message_values(report.summary), "lost": [*map(message_values, report.lost)]})
    else:
        show_scan(report.summary, report.lost)
    found = report.summary
    if report.lost or found.lost_files or found.unavailable_chunks or found.unexplained_chunks:
        raise typer.Exit(ExitCode.UNHEALTHY)
