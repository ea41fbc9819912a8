"""`holdfast sql`: runs one statement."""

from __future__ import annotations

import csv
import json
import sys
import time
import warnings
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast import IncompleteResultWarning, SqlStats
from holdfast.errors import InvalidArgument
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson
from holdfast_cli.output.console import counted, human_bytes, inform, out, table, until_pipe_closes
from holdfast_kvstore.sql.sql_values import rows_of, spreadsheet_lines, text_of
from holdfast_kvstore.text import as_utf8, printable

if TYPE_CHECKING:
    import pyarrow as pa


class Format(StrEnum):
    """How the result is printed."""

    TABLE = "table"
    CSV = "csv"
    SPREADSHEET = "spreadsheet"
    JSON = "json"


def sql(
    context: typer.Context,
    statement: Annotated[str, typer.Argument(help="The statement, or - for standard input.")],
    output: Annotated[
        Format,
        typer.Option(
            "--format",
            help="The output format. csv is exact, and spreadsheet is CSV in which no text "
            "becomes a formula.",
        ),
    ] = Format.TABLE,
    as_json: AsJson = False,
    parameters: Annotated[
        list[str] | None,
        typer.Option("--parameter", "-p", help="The text for the next ?. Repeatable."),
    ] = None,
    volume: Annotated[str, typer.Option(help="The volume of tables with short names.")] = "",
    namespace: Annotated[str, typer.Option(help="The namespace of such tables.")] = "default",
    gateway: Annotated[
        str, typer.Option(help="A SQL gateway.", metavar="URL", show_default="any")
    ] = "",
) -> None:
    """Run a SQL statement on tables, files, topics or the audit log.

    Standard error gets the numbers of bytes scanned and returned. Ctrl-C cancels the statement.

    Example: [bold]holdfast sql "SELECT count(*) FROM 'holdfast://logs/*.parquet'"[/]
    """
    if statement == "-":
        try:
            statement = as_utf8(sys.stdin.buffer.read()).decode()
        except UnicodeDecodeError:
            raise InvalidArgument("the statement on standard input is not UTF-8") from None
    stats, started_s = SqlStats(), time.monotonic()
    with (
        connection_of(context).cluster() as cluster,
        warnings.catch_warnings(action="ignore", category=IncompleteResultWarning),
    ):
        result = cluster.sql(
            statement,
            parameters or [],
            volume=volume,
            namespace=namespace,
            gateway=gateway,
            stats=stats,
        )
    seconds = time.monotonic() - started_s
    with until_pipe_closes():
        _PRINTERS[Format.JSON if as_json else output](result)
    inform(
        f"{counted(result.num_rows, 'row')} in {seconds:.2f} s; "
        f"{human_bytes(stats.scanned_bytes)} scanned, {human_bytes(stats.returned_bytes)} returned"
    )
    for text in stats.warnings:
        inform(f"warning: {text}")
    if stats.undo_statement:
        inform(f"To undo: {stats.undo_statement}")


def _print_table(result: pa.Table) -> None:
    rows = ([text_of(value, "NULL") for value in row] for row in rows_of(result))
    table([printable(name) for name in result.column_names], rows)


def _print_csv(result: pa.Table) -> None:
    """Prints CSV. Control characters are escaped on a terminal, but not in a file or pipe."""
    shown = printable if out.is_terminal else str
    writer = csv.writer(sys.stdout)
    writer.writerow(map(shown, result.column_names))
    writer.writerows([shown(text_of(value, "")) for value in row] for row in rows_of(result))


def _print_spreadsheet(result: pa.Table) -> None:
    """Prints CSV for spreadsheets. A file or pipe always gets UTF-8, with a byte order mark."""
    for line in spreadsheet_lines(result):
        if out.is_terminal:
            print(printable(line.removeprefix("\ufeff").removesuffix("\r\n")))
        else:
            sys.stdout.buffer.write(line.encode())


def _print_json(result: pa.Table) -> None:
    names = result.column_names
    if len(set(names)) < len(names):
        raise InvalidArgument("two columns have the same name, which JSON cannot hold: use AS")
    rows = (json.dumps(dict(zip(names, row, strict=True))) for row in rows_of(result))
    print("[" + ",\n ".join(rows) + "]")


_PRINTERS = {
    Format.TABLE: _print_table,
    Format.CSV: _print_csv,
    Format.SPREADSHEET: _print_spreadsheet,
    Format.JSON: _print_json,
}
