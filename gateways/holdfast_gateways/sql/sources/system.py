"""The cluster's own data as tables: files and the audit log."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import fields
from typing import Any

import pyarrow as pa

from holdfast import AuditRecord
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Bound, Source, batches_of, streamed
from holdfast_kvstore.objects.access import split_token
from holdfast_kvstore.security.audit import Category

Rows = Iterable[dict[str, Any]]
_TEXT, _INTEGER = pa.string(), pa.int64()
_TIME_MS, _TIME_NS = pa.timestamp("ms", "UTC"), pa.timestamp("ns", "UTC")
FILES = pa.schema(
    [
        *((name, _TEXT) for name in ("volume", "path", "kind")),
        ("size", _INTEGER),
        *((name, _TIME_NS) for name in ("mtime", "ctime", "atime")),
        ("etag", _TEXT),
        *((name, _INTEGER) for name in ("mode", "uid", "gid", "links", "inode")),
        ("target", _TEXT),
        ("metadata", pa.map_(_TEXT, _TEXT)),
    ]
)
_AUDIT_COLUMNS = {field.name.removesuffix("_ms"): field for field in fields(AuditRecord)}
AUDIT = pa.schema(
    (name, _TIME_MS if name != field.name else _INTEGER if field.type == "int" else _TEXT)
    for name, field in _AUDIT_COLUMNS.items()
)


def row_source(scope: Scope, schema: pa.Schema, rows: Callable[[Sequence[Bound]], Rows]) -> Source:
    """Returns a table whose rows are listed again for each scan."""

    def batches(bounds: Sequence[Bound]) -> Iterator[pa.RecordBatch]:
        for batch in batches_of(schema, rows(bounds)):
            scope.count(batch.nbytes)
            yield batch

    return Source(schema, lambda it: streamed(scope, schema, it, lambda _: batches(it.bounds)))


def _values(bounds: Sequence[Bound], column: str, *operators: str) -> list[Any]:
    return [it.value for it in bounds if it.column == column and it.operator in operators]


def allowed(bounds: Sequence[Bound], column: str, value: object) -> bool:
    """Returns whether the bounds allow rows that have `value` in `column`."""
    return all(value in values for values in _values(bounds, column, "in"))


def _only(bounds: Sequence[Bound], column: str) -> Any:
    return next((min(each) for each in _values(bounds, column, "in") if len(each) == 1), None)


def file_rows(scope: Scope, bounds: Sequence[Bound]) -> Rows:
    """Yields every file that the key may list."""
    wanted = _only(bounds, "path") or max(_values(bounds, "path", "prefix"), key=len, default="")
    key = scope.cluster.keys.list()[0] if split_token(scope.job.key) else None
    for volume in scope.cluster.volumes():
        if not allowed(bounds, "volume", volume):
            continue
        own = (key and key.prefixes) or ("",)
        if key and len(key.rules) > 1:
            own = scope.volume(volume).permitted_prefixes("list")
        prefixes = {max(it, wanted) for it in own if it[: len(wanted)] == wanted[: len(it)]}
        for prefix in sorted(it for it in prefixes if not it.startswith(tuple(prefixes - {it}))):
            for entry in scope.volume(volume).list(prefix, recursive=True):
                if not entry.is_dir:
                    times = {it: getattr(entry, f"{it}_ns") for it in ("mtime", "ctime", "atime")}
                    row = {name: getattr(entry, name, None) for name in FILES.names}
                    yield row | times | {"volume": volume}


def audit_rows(scope: Scope, bounds: Sequence[Bound]) -> Rows:
    """Yields the tenant's audit records, if the key may read them."""
    since = max(_values(bounds, "time", ">", ">="), default=None)
    until = min(_values(bounds, "time", "<", "<="), default=None)
    category = _only(bounds, "category")
    for record in scope.cluster.audit.records(
        key=_only(bounds, "key"),
        actor=_only(bounds, "actor"),
        subject=_only(bounds, "subject"),
        volume=_only(bounds, "volume"),
        category=category if category in tuple(Category) else None,
        since_ms=max(0, int(since.timestamp()) * 1000) if since else None,
        until_ms=max(1, int(until.timestamp()) * 1000 + 1000) if until else None,
    ):
        row = {name: getattr(record, field.name) for name, field in _AUDIT_COLUMNS.items()}
        yield row | {name: row[name] or None for name in ("first_seen", "last_seen")}
