"""The time of a query for the last hundredth of a topic's records, and of the same for all."""

from __future__ import annotations

import statistics
import time
from datetime import UTC, datetime, timedelta

import holdfast
from bench.figure import Bound, Figure
from bench.pairs import Sample, alternate

RECORDS = 1_000_000
_PARTITIONS = 4
_VALUE_BYTES = 100
_PRODUCED_TOGETHER = 10_000
_FIRST = datetime(2026, 1, 1, tzinfo=UTC)
_QUERY = "SELECT count(*), max(value) FROM topics.events WHERE timestamp >= ?"
_LAYOUT = holdfast.LocalLayout(data_nodes=1, arena_mib=1024, flash_mib=1024, serve="sql")


def _fill(topic: holdfast.Topic, count: int) -> None:
    """Appends one record for each millisecond, to the partitions in turn."""
    first_ms = 1000 * int(_FIRST.timestamp())
    for start in range(0, count, _PRODUCED_TOGETHER):
        topic.produce_many(
            holdfast.Record(
                b"%0*d" % (_VALUE_BYTES, number),
                timestamp_ms=first_ms + number,
                partition=number % _PARTITIONS,
            )
            for number in range(start, min(count, start + _PRODUCED_TOGETHER))
        )


def _query(cluster: holdfast.Cluster, count: int, wanted: int) -> Sample:
    since, started_s = _FIRST + timedelta(milliseconds=count - wanted), time.perf_counter()
    result = cluster.sql(_QUERY, [since])
    seconds = time.perf_counter() - started_s
    found = result[0][0].as_py(), int(result[1][0].as_py())
    if found != (wanted, count - 1):
        raise RuntimeError(f"the query for the last {wanted} of {count} records returned {found}")
    return Sample(1, seconds)


def measure(rounds: int, count: int = RECORDS) -> list[Figure]:
    """Returns the ratio of the times."""
    with holdfast.LocalCluster(_LAYOUT) as running, running.connect() as cluster:
        _fill(cluster.topic("events", create=True, partitions=_PARTITIONS), count)
        pairs = alternate(
            lambda: _query(cluster, count, count // 100),
            lambda: _query(cluster, count, count),
            rounds,
        )
    beside = {
        name: f"{1000 * statistics.median(1 / it.rate for it in samples):.0f} ms"
        for name, samples in (("recent", pairs.ours), ("whole", pairs.limit))
    }
    ratios = [1 / it for it in pairs.rate_ratios()]
    return [Figure("topic_recent_vs_whole", "", ratios, Bound(0.1, 0.03, at_least=False), beside)]
