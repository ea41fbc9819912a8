"""Checks that each correction of DataFusion still works, before a gateway serves a statement.

A probe is a query that DataFusion alone has got wrong. Its one value must be true.
"""

from __future__ import annotations

import io
import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, NamedTuple, cast

import datafusion
import pyarrow as pa
import pyarrow.parquet as pq
import structlog

from holdfast.errors import ConfigInvalid
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Source
from holdfast_gateways.sql.syntax.statements import TARGET, parse
from holdfast_gateways.sql.syntax.tokens import quoted
from holdfast_gateways.sql.worker.query import Query
from holdfast_gateways.tables.corrections import require_sound_pyiceberg

_LOG = structlog.get_logger("gateway")


class Probe(NamedTuple):
    """A query over `t`, which is Parquet files with the rows of `FILES`."""

    sql: str
    error: str = ""
    """If the probe must fail, a part of the expected error message."""
    spills: bool = False
    files: tuple[int, ...] = (0, 1)
    """The indexes in `FILES` of the files that the probe reads."""


FILES = [
    {"n": [1, 2], "s": ["30", "5"], "x": [4.0, math.nan]},
    {"n": [3, None], "s": ["400", None], "x": [math.inf, None]},
]
_NOON = "TIMESTAMP '2026-01-01 12:00:00'"
_UUID = "'5ff07f84-d762-44c5-b46e-ba70f375d3f9'"
_GAPS = "(VALUES (1, 1), (2, 2), (3, 3), (4, 4), (5, NULL), (6, NULL), (7, 7)) v(i, n)"


def _all(condition: str) -> Probe:
    return Probe(f"SELECT bool_and(coalesce({condition}, false)) FROM t WHERE n = 1")


def _count(rows: str, count: int) -> Probe:
    return Probe(f"SELECT count(*) = {count} FROM {rows}")


PROBES = {
    "precedence": _all("NOT (n IS DISTINCT FROM 2 AND false) AND s || 1 + 1 = '302'"),
    "integer overflow": Probe(f"SELECT n * {2**62} * 2 FROM t", "out of range"),
    "overflow of a sum": Probe(f"SELECT sum(n + {2**62}) FROM t", "out of range"),
    "bitwise operators": _count("t WHERE (n ^ n) IS NULL OR (n & -n) = 0", 1),
    "decimal literals": _all("CAST(n AS DECIMAL(9, 1)) * 0.1 + 0.2 = 0.3"),
    "REAL beside literals": _all("CAST(n * 0.7 AS REAL) >= 0.7"),
    "floats beside decimals": _all("n * 1e-20 > CAST(0 AS DECIMAL(9, 2))"),
    "NaN in a grouped min": _count(
        "(SELECT min(x) AS m FROM t GROUP BY n > 2) WHERE m IN (4, CAST('inf' AS DOUBLE))", 2
    ),
    "negative NaN": _all("(x - x) / 0 > 1"),
    "NaN in a moving sum": _count(
        "(SELECT sum(x) OVER (ORDER BY n DESC ROWS 0 PRECEDING) AS m FROM t) WHERE m = 4", 1
    ),
    "days added to a date": Probe(f"SELECT DATE '2026-01-01' + n * {2**32} FROM t", "Can't cast"),
    "NaN in statistics": _count("t WHERE x > 5", 2),
    "casts in comparisons": _count("t WHERE CAST(CAST(n * 0.6 AS DECIMAL(9, 1)) AS INT) = 1", 2),
    "casts in min and max": Probe("SELECT min(s::bigint) < max(s::bigint) FROM t", files=(0,)),
    "rounded decimals": _count(
        "t a JOIN t b ON round(CAST(a.n AS DECIMAL(9, 2)), 1) = CAST(b.n AS DECIMAL(9, 2))", 3
    ),
    "casts to a length": _all("CAST(s AS VARCHAR(1)) = '3'"),
    "UUIDs": _all(f"CAST(CAST({_UUID} AS UUID) AS TEXT) = {_UUID}"),
    "constants on the left": _count("t WHERE s = '5' AND '5' = s", 1),
    "merged IN lists": _count("t WHERE n NOT IN (4, 5, 6, 7) OR n NOT IN (8, 9, 10, 11)", 3),
    "CASE in a list": _count("t WHERE n + 0 IN (7, CASE WHEN n = 1 THEN NULL ELSE n END)", 2),
    "seconds of a difference": _all(
        f"extract(epoch FROM {_NOON} + INTERVAL '9.5 seconds' - {_NOON}) = 9.5"
    ),
    "negative zero in a list": _all("-(x * 0) IN (0, 5, 6, 7, 8)"),
    "nulls in array_has": _count("t WHERE NOT array_has([n, 8], 9)", 4),
    "lengths of intervals": _all(f"{_NOON} - TIMESTAMP '2025-01-01' > INTERVAL '1 day'"),
    "hours added to a date": _all("extract(hour FROM DATE '2026-01-01' + INTERVAL '9 hours') = 9"),
    "units of times": _all(f"CAST({_NOON} AS TIMESTAMP(0)) + INTERVAL '0.5 seconds' > {_NOON}"),
    "distant times": _all(f"TIMESTAMP '9999-12-31' > {_NOON}"),
    "zone of now()": _all("date_part('epoch', now() AT TIME ZONE 'Asia/Tokyo' - now()) = 0"),
    "local time": _all(
        f"extract(hour FROM ({_NOON}::timestamptz AT TIME ZONE 'Asia/Tokyo')::timestamp) = 21"
    ),
    "keys of USING": Probe("SELECT max(n) = 9 FROM t FULL JOIN (SELECT 9 AS n) u USING (n)"),
    "filters above a join": Probe(
        "SELECT count(a.s) = 1 AND count(b.s) = 0 FROM t b RIGHT JOIN t a ON a.n + 1 = b.n "
        "WHERE b.s IS NULL AND a.n > 0"
    ),
    "constants in an outer join": Probe(
        "SELECT a.n = 3 FROM t a LEFT JOIN t b ON a.s = b.s AND b.n = 3 ORDER BY b.n, a.n LIMIT 1"
    ),
    "nulls in NOT IN": _count("t WHERE 5 NOT IN (SELECT n FROM t)", 0),
    "correlated aggregates": _count("t WHERE 0 IN (SELECT count(*) FROM t u WHERE u.n = t.n)", 1),
    "random values in WITH": Probe(
        "WITH q AS (SELECT random() AS r) SELECT a.r = b.r FROM q a, q b"
    ),
    "sorts above OFFSET": _count(
        f"(SELECT rank() OVER (ORDER BY i) r FROM (FROM {_GAPS} LIMIT 3 OFFSET 2)) WHERE r > 0", 3
    ),
    "lead with IGNORE NULLS": _count(
        f"(SELECT lead(n, 2) IGNORE NULLS OVER (ORDER BY i) AS m FROM {_GAPS}) WHERE m = 7", 1
    ),
    "windows that extend another": _count(
        "(SELECT count(*) OVER (w ORDER BY n) AS c FROM t WINDOW w AS (PARTITION BY n)) "
        "WHERE c = 1",
        4,
    ),
    "LIMIT above a window": Probe(
        f"SELECT lag(i, -2) OVER (ORDER BY i ROWS 1 PRECEDING) = 3 FROM {_GAPS} ORDER BY i LIMIT 1"
    ),
    "fields of structs": Probe(
        "SELECT bool_and(s = {r: f}) FROM "
        "(SELECT s, s['r'] AS f FROM (SELECT {r: random()} AS s FROM range(9)))"
    ),
    "dynamic filters of aggregates": Probe(
        "SELECT min(n) + max(n * 2) = 7 FROM t", files=(0,) * 8 + (1,)
    ),
    "conditions of merge joins": Probe(
        "SELECT count(a.k + a.y + b.k + b.y) = 1 FROM (VALUES (1, 1, 2)) a(k, x, y) "
        "JOIN (VALUES (1, 2, 1)) b(k, x, y) ON a.k = b.k AND a.x < b.x",
        spills=True,
    ),
    "order of merge joins": Probe(
        "SELECT v = 1 FROM (VALUES (4), (4)) a(k) JOIN (FROM (VALUES (4, 1), (4, 2)) v(k, v) "
        "ORDER BY k, v) b ON a.k = b.k ORDER BY a.k, v LIMIT 1 OFFSET 1",
        spills=True,
    ),
}


class _FileInMemory:
    """An in-memory Parquet file, with the parts of `OpenFile` that a scan uses."""

    def __init__(self, number: int, columns: dict[str, Any]) -> None:
        pq.write_table(pa.table(columns), buffer := io.BytesIO())
        self._content = buffer.getvalue()
        self.url, self.size, self.version = "a probe", len(self._content), ("probe", number)

    def read(self, start: int, length: int) -> bytes:
        return self._content[start : start + length]

    def pieces(self, start: int, end: int) -> list[memoryview]:
        return [memoryview(self._content)[start:end]]


def require_sound_libraries(caller: Scope) -> None:
    """Raises ConfigInvalid, with the names of the probes, if DataFusion or pyiceberg fails any."""
    require_sound_pyiceberg()
    if failed := ", ".join(_failed_probes(caller)):
        _LOG.error("DataFusion fails probes, and no statement is served", probes=failed)
        raise ConfigInvalid(
            f"DataFusion {datafusion.__version__} fails Holdfast's probes ({failed}), and could "
            "give wrong answers: install the versions that the extra `tables` names"
        )


def _failed_probes(caller: Scope) -> Iterator[str]:
    files = [cast(OpenFile, _FileInMemory(*pair)) for pair in enumerate(FILES)]
    for name, probe in PROBES.items():
        job = replace(caller.job, attempt=int(probe.spills))
        try:
            with Scope(caller.cluster, job, caller.engine, lambda _: None) as scope:
                has_passed = _values(scope, probe, files) == [True] and not probe.error
        except Exception as error:
            has_passed = bool(probe.error) and probe.error in str(error)
        if not has_passed:
            yield name


def _values(scope: Scope, probe: Probe, files: Sequence[OpenFile]) -> list[Any]:
    schema, chosen = pa.table(FILES[0]).schema, [files[it] for it in probe.files]
    table = Source(schema, lambda _: scope.read_parquet(chosen, schema), uses_bounds=False)
    statement = parse(f"WITH t AS (SELECT * FROM {quoted(TARGET)}) ({probe.sql})")
    query = Query(scope, statement, target=table)
    return [it for batch in query.batches(query.schema()) for it in batch[0].to_pylist()]
