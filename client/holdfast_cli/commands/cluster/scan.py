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
    as_json: AsJson = False,
) -> None:
    """Compare the metadata with the stored chunks, and name the files that are lost (operators).

    The exit status is 6 if a file is lost, or if chunks cannot be read now.

    Example: [bold]holdfast scan --last --json | jq .lost[/]
    """
    with connection_of(context).admin() as admin:
        report = admin.scan(accepts_last=last)
    if as_json:
        print_json({**message_values(report.summary), "lost": [*map(message_values, report.lost)]})
    else:
        show_scan(report.summary, report.lost)
    if report.lost or report.summary.lost_files or report.summary.unavailable_chunks:
        raise typer.Exit(ExitCode.UNHEALTHY)
