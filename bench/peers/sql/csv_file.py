"""The CPU time of the first query on a CSV file, and that of DuckDB on the same local file.

Ours counts the client and all processes of the cluster. Each round writes a file with other rows,
so the gateway has neither its content nor its types. The tenant's worker is already running.
"""

from __future__ import annotations

import statistics
import tempfile
import time
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.csv

import holdfast
from bench.cpu import tree_cpu_seconds
from bench.figure import Bound, Figure
from bench.peers.sql.suites import LAYOUT, check, local_duckdb

ROWS = 500_000
"""About 40 MB."""
_CITIES = ("Oslo", "Lima", "São Paulo", "Washington, D.C.", "Nairobi", "Zürich", "Ho Chi Minh City")
_NOTES = ("gift", 'a 27" screen', "leave at the gate, please", "returned")
_QUERY = "SELECT city, count(*), sum(quantity), avg(amount) FROM '{}' GROUP BY city ORDER BY city"


def _write_sales(path: Path, count: int, seed: int) -> None:
    """Writes integers, prices, times, missing values, and text with commas, quotes and accents."""
    random = np.random.default_rng(seed)
    columns = {
        "id": np.arange(count),
        "time": np.datetime64("2026-01-01", "s") + random.integers(365 * 86400, size=count),
        "customer": [f"user{it}@example.com" for it in random.integers(10**6, size=count)],
        "city": random.choice(_CITIES, count),
        "quantity": random.integers(1, 20, count),
        "amount": random.integers(100, 10**5, count) / 100,
        "note": pa.array(random.choice(_NOTES, count), mask=random.random(count) < 0.7),
    }
    pyarrow.csv.write_csv(pa.table(columns), path)


def measure(rounds: int, count: int = ROWS) -> list[Figure]:
    """Returns the ratio of the CPU times."""
    ours, theirs = [], []
    with (
        tempfile.TemporaryDirectory() as folder,
        local_duckdb() as duck,
        holdfast.LocalCluster(LAYOUT) as running,
        running.connect() as cluster,
    ):
        volume, path = cluster.volume("sales", create=True), Path(folder, "sales.csv")
        for seed in range(1 + rounds):
            _write_sales(path, count, seed)
            volume.put(path.name, path.read_bytes())
            start_s = time.process_time()
            expected = duck(_QUERY.format(path))
            theirs.append(time.process_time() - start_s)
            start_s = tree_cpu_seconds()
            result = cluster.sql(_QUERY.format(f"holdfast://{volume.name}/{path.name}"))
            ours.append(tree_cpu_seconds() - start_s)
            check(1, result, expected)
        size = f"{path.stat().st_size / 1e6:.0f} MB"
    del ours[0], theirs[0]  # The first round starts the worker.
    ratios = [mine / its for mine, its in zip(ours, theirs, strict=True)]
    sides = {"holdfast": ours, "duckdb": theirs}
    beside = {name: f"{statistics.median(it):.2f} s" for name, it in sides.items()}
    return [
        Figure(
            "sql_csv_vs_duckdb", "", ratios, Bound(5, 2, at_least=False), beside | {"file": size}
        )
    ]
