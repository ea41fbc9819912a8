"""TPC-H on Parquet files in a volume, and on the same files on the local disk."""

from __future__ import annotations

import statistics
from pathlib import Path

import pyarrow as pa
from datafusion import SessionContext
from datafusion.object_store import AmazonS3

import holdfast
from bench.figure import Bound, Figure
from bench.peers.sql.suites import (
    LAYOUT,
    VOLUME,
    Side,
    check,
    generated,
    local_duckdb,
    timed,
    upload,
)
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_gateways.runtime.key_lookup import token_from_secret
from holdfast_gateways.s3.config import S3Config
from holdfast_gateways.s3.daemon import S3Gateway

TABLES = ("customer", "lineitem", "nation", "orders", "part", "partsupp", "region", "supplier")
QUERIES = Path(__file__).with_name("tpch.sql").read_text().split(";")[:-1]


def _queries(name_of: str) -> list[str]:
    return [query.format(**{it: name_of.format(it) for it in TABLES}) for query in QUERIES]


def _fetched_by_a_client(
    running: holdfast.LocalCluster, key: holdfast.AccessKey, expected: pa.Table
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
        check(6, context.sql(_queries("{}")[5]).to_arrow_table(), expected)
    finally:
        gateway.stop()
    samples = [sample for family in gateway.metrics.collect() for sample in family.samples]
    return int(sum(it.value for it in samples if it.name.endswith("tenant_sent_bytes_total")))


def measure(rounds: int, scale: float = 1) -> list[Figure]:
    """Returns the ratios of the total times, and the ratio of the bytes of query 6."""
    folder, local = generated("tpch", scale), SessionContext()
    for name in TABLES:
        local.register_parquet(name, folder / f"{name}.parquet")
    remote = _queries(f"'holdfast://{VOLUME}/{{}}.parquet'")
    on_disk = _queries(f"'{folder}/{{}}.parquet'")
    with (
        local_duckdb() as duck,
        holdfast.LocalCluster(LAYOUT) as running,
        running.connect() as cluster,
    ):
        upload(cluster, folder)
        sides: dict[str, Side] = {
            "holdfast": (cluster.sql, remote),
            "local": (lambda query: local.sql(query).to_arrow_table(), _queries("{}")),
            "duckdb": (duck, on_disk),
        }
        totals = {side: [*map(sum, seconds)] for side, seconds in timed(sides, rounds).items()}
        stats = holdfast.SqlStats()
        cluster.sql(remote[5], stats=stats)
        fetched_bytes = _fetched_by_a_client(running, cluster.keys.create(), duck(on_disk[5]))

    def versus(peer: str, must: float, aim: float) -> Figure:
        ratios = [ours / its for ours, its in zip(totals["holdfast"], totals[peer], strict=True)]
        times = {it: f"{statistics.median(totals[it]):.2f} s" for it in ("holdfast", peer)}
        return Figure(f"sql_tpch_vs_{peer}", "", ratios, Bound(must, aim, at_least=False), times)

    sizes = {"holdfast": f"{stats.returned_bytes} B", "s3": f"{fetched_bytes / 1e6:.1f} MB"}
    share = stats.returned_bytes / fetched_bytes
    return [
        versus("local", 1.0, 0.6),
        versus("duckdb", 1.4, 1.1),
        Figure("sql_pushdown_bytes", "", [share], Bound(0.01, 0.01, at_least=False), sizes),
    ]
