"""TPC-H on Parquet files in a volume, and on the same files on the local disk."""

from __future__ import annotations

import math
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
from datafusion import SessionContext
from datafusion.object_store import AmazonS3

import holdfast
from bench.figure import Bound, Figure
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_gateways.runtime.key_lookup import token_from_secret
from holdfast_gateways.s3.config import S3Config
from holdfast_gateways.s3.daemon import S3Gateway

TABLES = ("customer", "lineitem", "nation", "orders", "part", "partsupp", "region", "supplier")
QUERIES = Path(__file__).with_name("tpch.sql").read_text().split(";")[:-1]
ROUNDS_MAX = 3
VOLUME = "tpch"
_LAYOUT = holdfast.LocalLayout(data_nodes=1, arena_mib=1024, flash_mib=2048, serve="sql")


def generated(scale: float) -> Path:
    """Returns the folder of one Parquet file for each table, which later runs reuse."""
    folder = Path(f"build/tpch-{scale:g}").absolute()
    if not folder.exists():
        partial = folder.with_name(f"{folder.name}-partial")
        partial.mkdir(parents=True, exist_ok=True)
        for leftover in partial.iterdir():
            leftover.unlink()
        program = Path(sys.executable).with_name("tpcgen-cli")
        subprocess.run([program, "tpch", "parquet", "-s", str(scale), "-o", partial], check=True)
        partial.rename(folder)
    return folder


def _queries(name_of: str) -> list[str]:
    return [query.format(**{it: name_of.format(it) for it in TABLES}) for query in QUERIES]


def _check(number: int, result: pa.Table, expected: list[tuple[Any, ...]]) -> None:
    """DataFusion cuts a quotient of decimals to at least six places, and DuckDB does not."""

    def is_same(ours: Any, theirs: Any) -> bool:
        if isinstance(ours, float | Decimal) and isinstance(theirs, float):
            return math.isclose(ours, theirs, rel_tol=1e-9, abs_tol=1e-6)
        return bool(ours == theirs)

    ours = [value for row in result.to_pylist() for value in row.values()]
    theirs = [value for row in expected for value in row]
    if len(ours) != len(theirs) or not all(map(is_same, ours, theirs)):
        raise RuntimeError(f"query {number} differs from DuckDB: {ours[:20]}, {theirs[:20]}")


def _fetched_by_a_client(
    running: holdfast.LocalCluster, key: holdfast.AccessKey, expected: list[tuple[Any, ...]]
) -> int:
    """Runs query 6 in this process over S3, and returns the bytes that the S3 gateway sent."""
    token = token_from_secret(f"file:{running.secret_path}")
    config = GatewayConfig(Upstream(running.address), Listener("127.0.0.1:0"))
    gateway = S3Gateway(S3Config(config, token))
    endpoint, context = f"http://{gateway.start()}", SessionContext()
    try:
        store = AmazonS3(VOLUME, "us-east-1", key.id, key.secret, None, endpoint, allow_http=True)
        context.register_object_store("s3://", store, VOLUME)
        context.register_parquet("lineitem", f"s3://{VOLUME}/lineitem.parquet")
        _check(6, context.sql(_queries("{}")[5]).to_arrow_table(), expected)
    finally:
        gateway.stop()
    samples = [sample for family in gateway.metrics.collect() for sample in family.samples]
    return int(sum(it.value for it in samples if it.name.endswith("tenant_sent_bytes_total")))


def measure(rounds: int, scale: float = 1) -> list[Figure]:
    """Returns the ratio of the total times, and the ratio of the bytes of query 6."""
    folder, local = generated(scale), SessionContext()
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as duck:
        expected = [duck.sql(it).fetchall() for it in _queries(f"'{folder}/{{}}.parquet'")]
    with holdfast.LocalCluster(_LAYOUT) as running, running.connect() as cluster:
        volume = cluster.volume(VOLUME, create=True)
        for name in TABLES:
            local.register_parquet(name, folder / f"{name}.parquet")
            with (folder / f"{name}.parquet").open("rb") as file:
                volume.put(f"{name}.parquet", file)
        remote = _queries(f"'holdfast://{VOLUME}/{{}}.parquet'")
        sides: dict[str, tuple[Callable[[str], pa.Table], list[str]]] = {
            "holdfast": (cluster.sql, remote),
            "local": (lambda query: local.sql(query).to_arrow_table(), _queries("{}")),
        }
        totals: dict[str, list[float]] = {side: [] for side in sides}
        for turn in range(1 + min(rounds, ROUNDS_MAX)):  # The first round warms both up.
            seconds: dict[str, float] = defaultdict(float)
            for number, rows in enumerate(expected):
                for side in sorted(sides, reverse=(turn + number) % 2 == 1):
                    run, queries = sides[side]
                    start_s = time.perf_counter()
                    result = run(queries[number])
                    seconds[side] += time.perf_counter() - start_s
                    _check(number + 1, result, rows)
            for side in sides if turn else ():
                totals[side].append(seconds[side])
            print(f"round {turn}:", *(f"{it} {seconds[it]:.2f} s" for it in sides), flush=True)
        stats = holdfast.SqlStats()
        cluster.sql(remote[5], stats=stats)
        fetched_bytes = _fetched_by_a_client(running, cluster.keys.create(), expected[5])
    ratios = [ours / theirs for ours, theirs in zip(*totals.values(), strict=True)]
    times = {side: f"{statistics.median(values):.2f} s" for side, values in totals.items()}
    sizes = {"holdfast": f"{stats.returned_bytes} B", "s3": f"{fetched_bytes / 1e6:.1f} MB"}
    share = stats.returned_bytes / fetched_bytes
    return [
        Figure("sql_tpch_vs_local", "", ratios, Bound(1.5, 1.1, at_least=False), times),
        Figure("sql_pushdown_bytes", "", [share], Bound(0.01, 0.01, at_least=False), sizes),
    ]
