"""`holdfast audit`: lists and verifies audit records, and changes the log's settings."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from datetime import UTC, datetime
from itertools import chain, islice
from pathlib import Path
from typing import Annotated, Any

import typer

from holdfast import AuditLog, AuditRecord, AuditRetention
from holdfast.errors import InvalidArgument
from holdfast_cli.connection import connection_of
from holdfast_cli.exit_codes import ExitCode
from holdfast_cli.options import AsJson, path_option
from holdfast_cli.output.console import (
    counted,
    human_bytes,
    human_time,
    inform,
    print_json,
    print_log,
    say,
    table,
    until_pipe_closes,
)
from holdfast_kvstore.runtime.files import replace_file
from holdfast_kvstore.security.audit import OUTCOMES, Category
from holdfast_kvstore.settings.option_parsers import size_option, time_option
from holdfast_kvstore.settings.units import parse_duration
from holdfast_kvstore.text import as_utf8

app = typer.Typer(
    help="Read and verify the audit log: all of it with the cluster secret, or else your tenant's."
)
_COLUMNS = ("time", "tenant", "actor", "from", "protocol", "action", "outcome", "object")
_WIDTHS = (-19, -12, -24, -15, -8, -16, -10)


def _time_ms(text: str) -> int:
    """Parses a time ago, such as `2h`, or a date (UTC by default) into Unix milliseconds."""
    try:
        moment = datetime.fromisoformat(text)
        seconds = (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
    except ValueError:
        try:
            seconds = time.time() - float(parse_duration(text))
        except ValueError:
            raise typer.BadParameter(
                f"{text!r} is neither a duration such as 2h nor a time such as 2026-03-01T12:00"
            ) from None
    return max(round(seconds * 1000), 1)


def _filter(help_text: str, *names: str) -> Any:
    return typer.Option(*names, help=help_text, show_default=False)


def _time(help_text: str) -> Any:
    return typer.Option(help=help_text, parser=_time_ms, metavar="TIME", show_default=False)


@contextmanager
def _audit_log(context: typer.Context) -> Iterator[tuple[AuditLog, str]]:
    """Yields the audit log, and the tenant that an operator selected, or "" if there is none."""
    connection = connection_of(context)
    is_key_given = context.find_root().params.get("key") is not None
    if connection.secret and not is_key_given and not connection.identity():
        with connection.admin() as admin:
            yield admin.audit, connection.tenant if connection.is_tenant_given else ""
    else:
        with connection.cluster() as cluster:
            yield cluster.audit, ""


@app.command("list")
def list_records(
    context: typer.Context,
    since: Annotated[int | None, _time("From this time on: 2h (ago) or 2026-03-01T12:00.")] = None,
    until: Annotated[int | None, _time("Before this time.")] = None,
    category: Annotated[str, _filter(f"One of {', '.join(Category)}.")] = "",
    outcome: Annotated[str, _filter(f"One of {', '.join(OUTCOMES)}.")] = "",
    action: Annotated[str, _filter("Such as Put or CreateTenant.")] = "",
    actor: Annotated[str, _filter("Such as tenant:NAME or cluster.")] = "",
    key_id: Annotated[str, _filter("The id of a key or token.")] = "",
    subject: Annotated[str, _filter("The subject of an OIDC token.")] = "",
    volume: Annotated[str, _filter("A volume, with its snapshots.")] = "",
    prefix: Annotated[str, _filter("What the path starts with.")] = "",
    last: Annotated[
        int | None,
        typer.Option("--last", "-n", help="Only this many of the newest.", min=1, max=100_000),
    ] = None,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Wait for new records.")] = False,
    as_json: Annotated[
        bool, typer.Option("--json", help="Print a JSON array; with --follow, one object a line.")
    ] = False,
) -> None:
    """List audit records, oldest first. An operator selects a tenant with --tenant.

    Example: [bold]holdfast audit list --since 1h --outcome denied --follow[/]
    """
    with _audit_log(context) as (log, tenant), until_pipe_closes():
        filters: dict[str, Any] = {
            "tenant": tenant,
            "category": category,
            "outcome": outcome,
            "action": action,
            "actor": actor,
            "key": key_id,
            "subject": subject,
            "volume": volume,
            "prefix": prefix,
            "since_ms": since,
            "until_ms": until,
        }
        log.page(limit=1, **filters)  # A wrong filter is reported before anything is printed.
        _warn_of_evictions(log, tenant, category, since or 0)
        newest = list(islice(log.records(newest_first=True, **filters), last or 0))
        cursor = newest[0].position if newest else None
        rest = log.records(cursor=cursor, follow=follow, **filters) if follow or not last else ()
        records = chain(reversed(newest), rest)
        print_log(_COLUMNS, _WIDTHS, records, _cells, as_json=as_json, follow=follow)


def _warn_of_evictions(log: AuditLog, tenant: str, category: str, since_ms: int) -> None:
    since_ms = max(since_ms, round((time.time() - log.retention().max_age_s) * 1000))
    for usage in log.usage():
        is_selected = tenant in ("", usage.tenant) and category in ("", usage.category)
        if is_selected and usage.evicted and usage.evicted_until_ms >= since_ms:
            inform(
                f"warning: the {usage.category} log of {usage.tenant or 'the cluster'} was full, "
                f"and has lost its records up to {human_time(usage.evicted_until_ms)}"
            )


def _cells(record: AuditRecord) -> tuple[str, ...]:
    actor, source, subject = record.actor, record.address, record.target
    if actor == "unauthenticated" and record.key:
        actor = f"claims {record.key}"
    if record.subject:
        actor += f" ({record.subject})"
    if record.claimed_address:
        source += f" (claims {record.claimed_address})"
    if not subject.startswith("topic=") and (record.path or (record.volume and not subject)):
        subject = f"{record.volume}/{record.path}"
    if record.source:
        subject += f" from {record.source}"
    if record.detail:
        subject = f"{subject} ({record.detail})".lstrip()
    outcome = f"{record.outcome} x{record.count}" if record.count > 1 else record.outcome
    cells = (record.tenant, actor, source, record.protocol, record.action, outcome, subject)
    return (human_time(record.time_ms), *(cell or "-" for cell in cells))


@app.command("verify")
def verify(
    context: typer.Context,
    checkpoint: Annotated[
        Path | None,
        path_option("Also compare with this file if it exists. If all is intact, update it."),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Check the hash chains for changed and missing records. Exits with 6 if there are any.

    Only a checkpoint that is kept outside the cluster reveals a log that was rewritten as a whole.

    Example: [bold]holdfast audit verify --checkpoint audit.checkpoint[/]
    """
    saved = None if checkpoint is None else _read_checkpoint(checkpoint)
    with _audit_log(context) as (log, _):
        report = log.verify(saved)
    if checkpoint is not None and not report.problems:
        _write_checkpoint(checkpoint, report.checkpoint)
    if as_json:
        print_json(asdict(report))
    else:
        for warning in report.warnings:
            inform(f"warning: {warning}")
        for problem in report.problems:
            say(problem)
        verdict = counted(len(report.problems), "problem") if report.problems else "intact"
        say(f"{counted(report.records, 'record')} in {counted(len(report.logs), 'log')}: {verdict}")
    if report.problems:
        raise typer.Exit(ExitCode.UNHEALTHY)


def _read_checkpoint(path: Path) -> str | None:
    try:
        return as_utf8(path.read_bytes()).decode(errors="replace")
    except FileNotFoundError:
        inform(f"checkpoint {path} does not exist yet, so there is nothing to compare with")
        return None
    except OSError as error:
        raise InvalidArgument(f"cannot read checkpoint {path}: {error.strerror}") from None


def _write_checkpoint(path: Path, text: str) -> None:
    try:
        replace_file(path, path.with_name(f"{path.name}.partial"), f"{text}\n".encode())
    except OSError as error:
        raise InvalidArgument(f"cannot write checkpoint {path}: {error.strerror}") from None


@app.command("retention")
def retention(
    context: typer.Context,
    max_age: Annotated[int | None, time_option("How long records are kept, such as 90d.")] = None,
    max_log_size: Annotated[
        int | None, size_option("Size of one log in the metadata store.")
    ] = None,
    max_total_size: Annotated[
        int | None, size_option("Size of all logs in the metadata store.")
    ] = None,
    max_archive_size: Annotated[
        int | None, size_option("Size of one log on the data nodes; 0 for 1/32 of the flash.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Show the retention and the size of each log. An operator can change the retention.

    Example: [bold]holdfast audit retention --max-age 365d --max-archive-size 100GiB[/]
    """
    if {max_age, max_log_size, max_total_size, max_archive_size} != {None}:
        with connection_of(context).admin() as admin:
            admin.audit.set_retention(
                max_age_s=max_age,
                max_log_bytes=max_log_size,
                max_total_bytes=max_total_size,
                max_archive_bytes=max_archive_size,
            )
    with _audit_log(context) as (log, tenant):
        settings = log.retention()
        logs = [usage for usage in log.usage() if tenant in ("", usage.tenant)]
    if as_json:
        print_json({**asdict(settings), "logs": [asdict(usage) for usage in logs]})
        return
    say(_described(settings))
    rows = [
        (
            *(it.tenant or "-", it.category, it.last_sequence - it.expired - it.evicted),
            *(human_bytes(it.used_bytes), it.expired, it.evicted),
            *(it.archived, human_bytes(it.archived_bytes)),
        )
        for it in logs
    ]
    columns = ("tenant", "category", "records", "size", "expired", "evicted")
    table((*columns, "archived", "archive size"), rows)


def _described(settings: AuditRetention) -> str:
    archive_bytes = settings.max_archive_bytes
    return (
        f"records are kept for {settings.max_age_s / 86_400:g} days, up to "
        f"{human_bytes(settings.max_log_bytes)} in each log and "
        f"{human_bytes(settings.max_total_bytes)} in all in the metadata store, and "
        f"{human_bytes(archive_bytes) if archive_bytes else '1/32 of the flash'} in each archive"
    )


@app.command("settings")
def settings(
    context: typer.Context,
    default_level: Annotated[
        str | None,
        typer.Option(help="The audit level of new volumes and topics.", metavar="off|writes|all"),
    ] = None,
    statements: Annotated[
        bool | None,
        typer.Option("--statements/--no-statements", help="Record the text of SQL statements."),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Show or change your tenant's audit settings. A change needs the tenant's own API key.

    Example: [bold]holdfast audit settings --default-level writes --statements[/]
    """
    with connection_of(context).cluster() as cluster:
        if (default_level, statements) == (None, None):
            found = cluster.audit.settings()
        else:
            found = cluster.audit.configure(default_level=default_level, statements=statements)
    if as_json:
        print_json(asdict(found))
    else:
        say(f"new volumes and topics start at the audit level {found.default_level}")
        say(f"SQL statements are {'recorded' if found.statements else 'not recorded'}")
