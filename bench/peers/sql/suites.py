"""What the TPC suites share: their data, the check of results, and the timing of rounds."""

from __future__ import annotations

import math
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa

import holdfast

ROUNDS_MAX = 3
VOLUME = "tpc"
LAYOUT = holdfast.LocalLayout(data_nodes=1, arena_mib=1024, flash_mib=2048, serve="sql")
_DIALECT = "SET integer_division = true; SET default_null_order = 'nulls_last_on_asc_first_on_desc'"
"""The settings with which DuckDB gives a query the meaning that it has in Holdfast."""

Side = tuple[Callable[[str], pa.Table], Sequence[str]]
"""An engine, and the queries with its names for the tables."""


def generated(suite: str, scale: float) -> Path:
    """Returns the folder of one Parquet file for each table, which later runs reuse."""
    folder = Path(f"build/{suite}-{scale:g}").absolute()
    if not folder.exists():
        partial = folder.with_name(f"{folder.name}-partial")
        partial.mkdir(parents=True, exist_ok=True)
        program = Path(sys.executable).with_name("tpcgen-cli")
        options = ("--overwrite", "-s", str(scale), "-o", str(partial))
        subprocess.run([program, suite, "parquet", *options], check=True)
        partial.rename(folder)
    return folder


def upload(cluster: holdfast.Cluster, folder: Path) -> None:
    """Copies the files into a new volume."""
    volume = cluster.volume(VOLUME, create=True)
    for path in folder.iterdir():
        with path.open("rb") as file:
            volume.put(path.name, file)


@contextmanager
def local_duckdb() -> Iterator[Callable[[str], pa.Table]]:
    """Yields a function that runs a query on DuckDB in this process."""
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as duck:
        duck.execute(_DIALECT)
        yield lambda query: duck.sql(query).to_arrow_table()


def check(number: int, result: pa.Table, expected: pa.Table) -> None:
    """Raises unless the rows are DuckDB's. DataFusion cuts a quotient of decimals to six places."""

    def is_same(ours: Any, theirs: Any) -> bool:
        if ours is not None and isinstance(theirs, float) and ours != theirs:
            is_nan = math.isnan(ours) and math.isnan(theirs)
            return is_nan or math.isclose(ours, theirs, rel_tol=1e-9, abs_tol=1e-6)
        return bool(ours == theirs)

    ours, theirs = ([it.to_pylist() for it in table.columns] for table in (result, expected))
    if result.shape != expected.shape:
        raise RuntimeError(f"query {number} gives {result.shape}, and DuckDB {expected.shape}")
    for row, wanted in zip(zip(*ours, strict=True), zip(*theirs, strict=True), strict=True):
        if not all(map(is_same, row, wanted)):
            raise RuntimeError(f"query {number} gives {row}, where DuckDB gives {wanted}")


def timed(sides: Mapping[str, Side], rounds: int) -> dict[str, list[list[float]]]:
    """Returns each side's seconds, by round and query. The sides take turns, and all their results
    must be those of the side "duckdb"."""
    found: dict[str, list[list[float]]] = {side: [] for side in sides}
    for turn in range(1 + min(rounds, ROUNDS_MAX)):
        for seconds in found.values():
            seconds.append([])
        for number in range(len(sides["duckdb"][1])):
            results = {}
            for side in sorted(sides, reverse=(turn + number) % 2 == 1):
                run, queries = sides[side]
                start_s = time.perf_counter()
                results[side] = run(queries[number])
                found[side][turn].append(time.perf_counter() - start_s)
            for result in results.values():
                check(number + 1, result, results["duckdb"])
        print(f"round {turn}:", *(f"{it} {sum(found[it][turn]):.2f} s" for it in sides), flush=True)
    return {side: seconds[1:] for side, seconds in found.items()}  # The first round warms up.
