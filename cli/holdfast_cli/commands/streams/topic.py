"""`holdfast topic`: manages a tenant's topics, and produces and consumes lines of text."""

from __future__ import annotations

import codecs
import json
import sys
from collections.abc import Iterator
from dataclasses import asdict
from io import BufferedIOBase
from typing import Annotated, Any, cast

import typer

from holdfast import Record, TopicInfo
from holdfast.errors import InvalidArgument
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson, ExistOk, Yes, confirm_unless
from holdfast_cli.output.console import (
    counted,
    human_bytes,
    inform,
    out,
    print_json,
    say,
    table,
    until_pipe_closes,
)
from holdfast_cli.output.reencoding import (
    Force,
    NewRedundancy,
    Wait,
    redundancy_text,
    wait_for_reencoding,
)
from holdfast_kvstore.settings.option_parsers import duration, size, size_option
from holdfast_kvstore.streams.settings import SETTINGS, UNLIMITED_MS
from holdfast_kvstore.text import printable

app = typer.Typer(help="Manage topics, the event streams of a tenant.")
_COLUMNS = ("topic", "partitions", "size", "retention", "redundancy")
_TABLE_COLUMNS = ("table", "lag")
_READ_BYTES = 1 << 20
_UNLIMITED = "unlimited"
_SETTING_OF_OPTION = {
    "retention": "retention_ms",
    "retention_size": "retention_bytes",
    "max_batch": "max_batch_bytes",
    "delete_retention": "delete_retention_ms",
    "min_compaction_lag": "min_compaction_lag_ms",
    "max_compaction_lag": "max_compaction_lag_ms",
    "min_dirty_ratio": "min_cleanable_dirty_ratio",
    "offsets_retention": "offsets_retention_ms",
    "table_name": "table",
    "table_interval": "table_interval_ms",
    "table_hold": "table_hold_ms",
    "table_mode": "table_mode",
    "table_registry": "table_schema_registry",
    "function_hold": "function_hold_ms",
} | {it: it for it in ("partitions", "audit", "cleanup_policy", "timestamp_type", "redundancy")}

Name = Annotated[str, typer.Argument(help="The topic's name.")]
Partitions = Annotated[int | None, typer.Option(help="At first 1; at most 1024.", min=1)]
Retention = Annotated[
    int | None,
    typer.Option(
        help="How long records are kept, such as 12h, or `unlimited`; at first 7d.",
        parser=lambda text: -1 if text == _UNLIMITED else round(1000 * duration(0)(text)),
        metavar="TIME",
    ),
]
RetentionSize = Annotated[
    int | None,
    typer.Option(
        help="How much each partition keeps, such as 10GiB; at first `unlimited`.",
        parser=lambda text: -1 if text == _UNLIMITED else size()(text),
        metavar="SIZE",
    ),
]
MaxBatch = Annotated[int | None, size_option("The largest record batch; at first 1MiB.")]
Audit = Annotated[
    str | None,
    typer.Option(help="What the audit log records of its use.", metavar="off|writes|all"),
]


def _milliseconds(text: str) -> int:
    return UNLIMITED_MS if text == _UNLIMITED else round(1000 * duration(0)(text))


def _time_option(text: str) -> Any:
    return typer.Option(help=text, parser=_milliseconds, metavar="TIME")


CleanupPolicy = Annotated[
    str | None,
    typer.Option(
        help="`delete` applies retention, as at first; `compact` keeps each key's newest record.",
        metavar="delete|compact|compact,delete",
    ),
]
DeleteRetention = Annotated[
    int | None, _time_option("How long compaction keeps a tombstone; at first 1d.")
]
MinLag = Annotated[int | None, _time_option("How long compaction leaves a record; at first 0s.")]
MaxLag = Annotated[
    int | None, _time_option("When compaction starts at the latest; at first `unlimited`.")
]
OffsetsRetention = Annotated[
    int | None,
    _time_option("How long the offsets of an abandoned group are kept; at first `unlimited`."),
]
DirtyRatio = Annotated[
    float | None, typer.Option(help="The share of new bytes that starts compaction; at first 0.5.")
]
TimestampType = Annotated[
    str | None,
    typer.Option(
        help="Whether records get the producer's time, or that of their append.",
        metavar="CreateTime|LogAppendTime",
    ),
]
Table = Annotated[
    str | None,
    typer.Option(
        "--table",
        help="An Iceberg table that gets each record, as VOLUME.NAMESPACE.TABLE; '' for none.",
        metavar="NAME",
    ),
]
TableInterval = Annotated[
    int | None, _time_option("How long records gather for the table; at first 10s.")
]
TableHold = Annotated[
    int | None, _time_option("How much longer records stay that the table lacks; at first 7d.")
]
TableMode = Annotated[
    str | None,
    typer.Option(help="A row for each record, as at first, or each key.", metavar="append|upsert"),
]
TableRegistry = Annotated[
    str | None, typer.Option(help="The schema registry of the values; '' for none.", metavar="URL")
]
FunctionHold = Annotated[
    int | None, _time_option("How much longer records stay that a function lacks; at first 7d.")
]


def _settings(context: typer.Context) -> dict[str, Any]:
    return {setting: context.params[option] for option, setting in _SETTING_OF_OPTION.items()}


@app.command("create")
def create(
    context: typer.Context,
    name: Name,
    partitions: Partitions = None,
    retention: Retention = None,
    retention_size: RetentionSize = None,
    max_batch: MaxBatch = None,
    audit: Audit = None,
    cleanup_policy: CleanupPolicy = None,
    delete_retention: DeleteRetention = None,
    min_compaction_lag: MinLag = None,
    max_compaction_lag: MaxLag = None,
    min_dirty_ratio: DirtyRatio = None,
    timestamp_type: TimestampType = None,
    offsets_retention: OffsetsRetention = None,
    redundancy: Annotated[str | None, typer.Option(help="As for `volume create`.")] = None,
    exist_ok: ExistOk = False,
    force: Annotated[bool, typer.Option("--force", help="As for `volume create`.")] = False,
    table_name: Table = None,
    table_interval: TableInterval = None,
    table_hold: TableHold = None,
    table_mode: TableMode = None,
    table_registry: TableRegistry = None,
    function_hold: FunctionHold = None,
) -> None:
    """Create a topic.

    Example: [bold]holdfast topic create events --partitions 8 --retention 30d[/]
    """
    with connection_of(context).cluster() as cluster:
        info = cluster.streams.create(name, exist_ok=exist_ok, force=force, **_settings(context))
    say(f"topic {name} is ready, with {counted(info.partitions, 'partition')}")


@app.command("update")
def update(
    context: typer.Context,
    name: Name,
    partitions: Partitions = None,
    retention: Retention = None,
    retention_size: RetentionSize = None,
    max_batch: MaxBatch = None,
    audit: Audit = None,
    cleanup_policy: CleanupPolicy = None,
    delete_retention: DeleteRetention = None,
    min_compaction_lag: MinLag = None,
    max_compaction_lag: MaxLag = None,
    min_dirty_ratio: DirtyRatio = None,
    timestamp_type: TimestampType = None,
    offsets_retention: OffsetsRetention = None,
    redundancy: NewRedundancy = None,
    force: Force = False,
    wait: Wait = False,
    table_name: Table = None,
    table_interval: TableInterval = None,
    table_hold: TableHold = None,
    table_mode: TableMode = None,
    table_registry: TableRegistry = None,
    function_hold: FunctionHold = None,
) -> None:
    """Change the settings of a topic. Partitions can only be added.

    Example: [bold]holdfast topic update events --retention unlimited[/]
    """
    settings = _settings(context)
    if set(settings.values()) == {None}:
        raise InvalidArgument("nothing to change: pass a setting, such as --retention")
    with connection_of(context).cluster() as cluster:
        info = cluster.topic(name).configure(force=force, **settings)
        if wait:
            info = wait_for_reencoding(lambda: cluster.streams.describe(name))
    _print_topics([info])


@app.command("list")
def list_topics(context: typer.Context, as_json: AsJson = False) -> None:
    """List the topics.

    Example: [bold]holdfast topic list[/]
    """
    with connection_of(context).cluster() as cluster:
        infos = cluster.streams.describe_all()
    if as_json:
        print_json([asdict(info) for info in infos])
    else:
        _print_topics(infos)


@app.command("describe")
def describe(context: typer.Context, name: Name, as_json: AsJson = False) -> None:
    """Show a topic's settings, its partitions, and the lag of its consumer groups.

    Example: [bold]holdfast topic describe events[/]
    """
    with connection_of(context).cluster() as cluster:
        streams = cluster.streams
        info = streams.describe(name)
        offsets = [it for group in streams.groups(name) for it in streams.committed(group, [name])]
    if as_json:
        print_json(asdict(info) | {"offsets": [asdict(it) | {"lag": it.lag} for it in offsets]})
        return
    _print_topics([info])
    if info.reencoding is not None and info.reencoding.problem:
        say(f"re-encoding waits: {info.reencoding.problem}")
    say(f"audit: {info.audit}")
    for label, setting in SETTINGS.items():
        if (value := getattr(info, label)) != setting.default:
            say(f"{label}: {value}")
    say("")
    rows = [
        (it.partition, it.start_offset, it.end_offset, human_bytes(it.nbytes)) for it in info.ranges
    ]
    table(("partition", "start", "end", "size"), rows)
    if offsets:
        say("")
        lags = [(it.group, it.partition, it.offset, it.lag) for it in offsets]
        table(("group", "partition", "committed", "lag"), lags)


@app.command("reparse")
def reparse(
    context: typer.Context,
    name: Name,
    timeout: Annotated[
        int | None, _time_option("How long to wait; by default 10m. The work then goes on.")
    ] = None,
) -> None:
    """Parse the error rows of a topic's table again, after its schema has been corrected.

    Example: [bold]holdfast topic reparse events[/]
    """
    with connection_of(context).cluster() as cluster:
        topic = cluster.topic(name)
        before = topic.describe().table_progress
        after = topic.reparse_table(timeout=600 if timeout is None else timeout / 1000)
    had = counted(before.error_rows if before else 0, "error row")
    example = f", such as: {after.error_example}" if after.error_rows else ""
    say(f"the table of {name} had {had}, and now has {after.error_rows}{example}")


@app.command("delete")
def delete(context: typer.Context, name: Name, yes: Yes = False) -> None:
    """Delete a topic with its records and committed offsets.

    Example: [bold]holdfast topic delete events[/]
    """
    confirm_unless(yes, f"Delete topic {name} with all its records?")
    with connection_of(context).cluster() as cluster:
        cluster.delete_topic(name)
    say(f"deleted topic {name}")


@app.command("delete-group")
def delete_group(
    context: typer.Context, name: Name, group: Annotated[str, typer.Argument(help="Its name.")]
) -> None:
    """Delete the offsets that a consumer group has committed in a topic.

    Example: [bold]holdfast topic delete-group events indexer[/]
    """
    with connection_of(context).cluster() as cluster:
        cluster.streams.delete_group(group, name)
    say(f"deleted the offsets of group {group} in topic {name}")


@app.command("produce")
def produce(
    context: typer.Context,
    name: Name,
    key_separator: Annotated[
        str, typer.Option(help="What precedes this text in a line is the record's key.")
    ] = "",
    partition: Annotated[int | None, typer.Option(help="By default chosen by the key.")] = None,
    compression: Annotated[str | None, typer.Option(metavar="gzip|snappy|lz4|zstd")] = None,
    null_marker: Annotated[
        str | None, typer.Option(help="A value that stands for none, which deletes its key.")
    ] = None,
) -> None:
    """Append each line of standard input as a record.

    Example: [bold]holdfast topic produce events --key-separator : < events.txt[/]
    """
    separator, count = key_separator.encode(errors="surrogateescape"), 0
    null = None if null_marker is None else null_marker.encode(errors="surrogateescape")
    with connection_of(context).cluster() as cluster:
        topic = cluster.topic(name)
        try:
            for lines in _lines(topic.describe().max_batch_bytes):
                records = [_record(line, separator, null, partition) for line in lines]
                count += len(topic.produce_many(records, compression=compression))
        finally:
            inform(f"appended {counted(count, 'record')} to topic {name}")


@app.command("consume")
def consume(
    context: typer.Context,
    name: Name,
    group: Annotated[
        str | None, typer.Option(help="Continue at this group's offsets, and commit them.")
    ] = None,
    partition: Annotated[list[int] | None, typer.Option(help="Repeatable; by default all.")] = None,
    latest: Annotated[bool, typer.Option("--latest", help="Skip existing records.")] = False,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Wait for new records.")] = False,
    count: Annotated[int | None, typer.Option(help="Stop after this many.", min=1)] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print an object a line.")] = False,
    skip_missed: Annotated[
        bool, typer.Option("--skip-missed", help="Go on behind records that the group has missed.")
    ] = False,
) -> None:
    """Print the value of each record on a line.

    Example: [bold]holdfast topic consume events --group audit --follow[/]
    """
    left = count or sys.maxsize
    with connection_of(context).cluster() as cluster, until_pipe_closes():
        topic = cluster.topic(name)
        start = "latest" if latest else "earliest"
        consumer = topic.consumer(group=group, start=start, partitions=partition or None)
        if skip_missed:
            consumer.skip_missed()
            if group is not None:
                consumer.commit()
        ends = {it.partition: it.end_offset for it in topic.describe().ranges}
        while left and (follow or any(at < ends.get(p, 0) for p, at in consumer.positions.items())):
            records = consumer.poll(max_records=left)
            sys.stdout.buffer.write(b"".join([_line(record, as_json) for record in records]))
            sys.stdout.flush()
            left -= len(records)
            if records and group is not None:
                consumer.commit()


def _lines(line_bytes_max: int) -> Iterator[list[bytes]]:
    """Yields the whole lines of standard input as they arrive, without a BOM or line ends."""
    source, rest, is_first = cast(BufferedIOBase, sys.stdin.buffer), b"", True
    while data := source.read1(_READ_BYTES):
        if is_first and data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            raise InvalidArgument("the input is UTF-16: convert it to UTF-8")
        *lines, rest = (data.removeprefix(codecs.BOM_UTF8) if is_first else rest + data).split(
            b"\n"
        )
        is_first = False
        yield [line.removesuffix(b"\r") for line in lines]
        if len(rest) > line_bytes_max:
            raise InvalidArgument(
                f"a line is longer than the topic's limit, {line_bytes_max} bytes"
            )
    if rest:
        yield [rest.removesuffix(b"\r")]


def _record(line: bytes, separator: bytes, null: bytes | None, partition: int | None) -> Record:
    if not separator or separator not in line:
        return Record(line, partition=partition)
    key, _, value = line.partition(separator)
    return Record(None if value == null else value, key, partition=partition)


def _line(record: Record, as_json: bool) -> bytes:
    if as_json:
        values = record._asdict() | {"key": _text(record.key), "value": _text(record.value)}
        values["headers"] = [[name, _text(value)] for name, value in record.headers]
        return json.dumps(values, sort_keys=True).encode() + b"\n"
    if out.is_terminal:
        return printable(_text(record.value) or "").encode() + b"\n"
    return (record.value or b"") + b"\n"


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode(errors="backslashreplace")


def _print_topics(infos: list[TopicInfo]) -> None:
    if not any(info.table for info in infos):
        table(_COLUMNS, map(_cells, infos))
        return
    table(_COLUMNS + _TABLE_COLUMNS, [(*_cells(it), it.table, _lag_text(it)) for it in infos])
    for info in infos:
        if (progress := info.table_progress) and progress.problem:
            say(f"the table of {info.name} waits: {progress.problem}")
        if progress and progress.activity:
            say(f"the table of {info.name} is busy: {progress.activity}")
        if progress and progress.error_rows:
            rows = counted(progress.error_rows, "error row")
            say(f"the table of {info.name} has {rows}, such as: {progress.error_example}")
            say(
                f"  correct its schema and run `holdfast topic reparse {info.name}`, or delete them"
            )
        if progress and progress.missed_records:
            missed = counted(progress.missed_records, "record")
            say(f"the table of {info.name} has missed {missed}: deleted before it had them")


def _lag_text(info: TopicInfo) -> str:
    if (progress := info.table_progress) is None:
        return ""
    if not progress.lag_records:
        return "none"
    return f"{counted(progress.lag_records, 'record')}, {progress.lag_ms // 1000}s"


def _cells(info: TopicInfo) -> tuple[object, ...]:
    limits = []
    if (time_ms := info.retention_ms) >= 0:
        units = ("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)
        limits.append(next(f"{time_ms // ms}{unit}" for unit, ms in units if time_ms % ms == 0))
    if info.retention_bytes >= 0:
        limits.append(human_bytes(info.retention_bytes))
    if info.cleanup_policy != "delete":
        limits = ["compacted", *(limits if "delete" in info.cleanup_policy else ())]
    retention = ", ".join(limits) or _UNLIMITED
    return (
        info.name,
        info.partitions,
        human_bytes(info.used_bytes),
        retention,
        redundancy_text(info),
    )
