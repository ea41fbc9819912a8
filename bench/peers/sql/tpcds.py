"""The query of TPC-DS on which Holdfast is furthest behind DuckDB on the same local files."""

from __future__ import annotations

import re
from collections.abc import Sequence

import numpy as np

import holdfast
from bench.figure import Bound, Figure
from bench.peers.sql.suites import LAYOUT, VOLUME, Side, generated, local_duckdb, timed, upload
from ops.programs import find

CALL_S = 0.05
"""The time that is allowed for each call to the gateway."""


def queries(place: str, tables: Sequence[str]) -> list[str]:
    """Returns the 99 queries. Each begins by giving the files in `place` their tables' names."""
    found = []
    for path in sorted(find("tpcds-queries").glob("*.sql")):
        text = path.read_text().strip().removesuffix(";")
        used = [it for it in tables if re.search(rf"\b{it}\b", text)]
        named = ", ".join(f"{it} AS NOT MATERIALIZED (FROM '{place}/{it}.parquet')" for it in used)
        found.append(f"WITH {named} {re.sub(r'(?i)^WITH', ',', text)}")
    return found


def measure(rounds: int, scale: float = 1) -> list[Figure]:
    """Returns the largest ratio of a query's median times."""
    folder = generated("tpcds", scale)
    tables = sorted(it.stem for it in folder.iterdir())
    with (
        local_duckdb() as duck,
        holdfast.LocalCluster(LAYOUT) as running,
        running.connect() as cluster,
    ):
        upload(cluster, folder)
        sides: dict[str, Side] = {
            "holdfast": (cluster.sql, queries(f"holdfast://{VOLUME}", tables)),
            "duckdb": (duck, queries(str(folder), tables)),
        }
        ours, theirs = (np.median(it, axis=0) for it in timed(sides, rounds).values())
    ratios = (ours - CALL_S) / theirs
    worst = int(ratios.argmax())
    beside = {
        "query": str(worst + 1),
        "holdfast": f"{1000 * ours[worst]:.0f} ms",
        "duckdb": f"{1000 * theirs[worst]:.0f} ms",
        "all queries": f"{ours.sum():.1f} s and {theirs.sum():.1f} s",
    }
    bound = Bound(4, 2, at_least=False)
    return [Figure("sql_tpcds_worst_vs_duckdb", "", [float(ratios[worst])], bound, beside)]
