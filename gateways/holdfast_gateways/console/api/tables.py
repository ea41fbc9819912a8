"""A tenant's Iceberg tables. The SQL gateways read their files, so the console parses none."""

from __future__ import annotations

from typing import Any

from holdfast_gateways.console.api.call import Call, plain
from holdfast_kvstore.streams.settings import table_path

_BYTES_MAX = 4 << 20
_DEADLINE_S = 25.0
"""The time limit of a statement. A request runs up to two, and the page waits for one minute."""
_TABLES = """SELECT table_catalog AS volume, table_schema AS namespace, table_name AS name
FROM information_schema.tables WHERE table_type = 'TABLE'"""
_SNAPSHOTS = """SELECT CAST(snapshot_id AS TEXT) AS id, epoch_ms(committed_at) AS time_ms,
operation, is_current, count(*) OVER () AS snapshots,
TRY_CAST(summary['total-records'] AS BIGINT) AS records,
TRY_CAST(summary['total-files-size'] AS BIGINT) AS size,
TRY_CAST(summary['total-delete-files'] AS BIGINT) AS delete_files
FROM {} ORDER BY is_current DESC, committed_at DESC LIMIT 100"""


def _rows(call: Call, statement: str) -> Any:
    return call.cluster.sql(statement, deadline=_DEADLINE_S, max_bytes=_BYTES_MAX).to_pylist()


def _quoted(*names: str) -> str:
    return ".".join('"' + name.replace('"', '""') + '"' for name in names)


def list_all(call: Call) -> object:
    """Returns the tables that the key may list, or None if no SQL gateway runs."""
    return {"tables": _rows(call, _TABLES) if call.cluster.gateways("sql") else None}


def describe(call: Call) -> object:
    """Returns a table's columns, its newest snapshots, and the topics that feed it."""
    if not call.cluster.gateways("sql"):
        return {"columns": None}
    volume, namespace, name = map(call.arguments.text, ("volume", "namespace", "name"))
    quoted, path = _quoted(volume, namespace, name), (volume, *namespace.split("."), name)
    topics = call.cluster.streams.describe_all()
    return {
        "columns": _rows(call, f"DESCRIBE {quoted}"),
        "snapshots": _rows(
            call, _SNAPSHOTS.format(_quoted(volume, namespace, f"{name}$snapshots"))
        ),
        "topics": plain(it for it in topics if it.table and tuple(table_path(it.table)) == path),
        "statement": f"SELECT * FROM {quoted} LIMIT 100",
    }
