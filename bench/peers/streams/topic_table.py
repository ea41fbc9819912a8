"""The CPU time that brings a million JSON records from a topic into a table.

Ours is the topic's setting, and counts all processes of the cluster. The peer is a consumer that
reads with librdkafka, parses with pyarrow and appends with pyiceberg, and only its own process
counts. Both store each record's fields, partition, offset, timestamp and key.
"""

from __future__ import annotations

import io
import itertools
import json
import os
import random
import statistics
import time
from contextlib import suppress
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json
from confluent_kafka import Consumer, TopicPartition
from pyiceberg.catalog.rest import RestCatalog

import holdfast
from bench.figure import Bound, Figure
from bench.pairs import Sample, alternate
from holdfast.local_cluster.waiting import wait_for

RECORDS = 1_000_000
_PARTITIONS = 4
_APPENDED_TOGETHER = 250_000
_DEADLINE_S = 300
_LAYOUT = holdfast.LocalLayout(
    data_nodes=1, arena_mib=1024, flash_mib=4096, serve="s3,kafka,iceberg,sql"
)


def _fill(topic: holdfast.Topic, count: int) -> None:
    draw = random.Random(1)

    def record(number: int) -> holdfast.Record:
        user = draw.randrange(100_000)
        event = {
            "id": number,
            "user": {"id": user, "plan": draw.choice(("free", "team", "enterprise"))},
            "page": f"/docs/{draw.randrange(2000)}",
            "latency_ms": round(draw.uniform(1, 900), 2),
            "is_cached": draw.random() < 0.7,
            "trace": f"{draw.getrandbits(64):016x}",
        }
        return holdfast.Record(json.dumps(event).encode(), b"%d" % user)

    for start in range(0, count, 10_000):
        topic.produce_many(map(record, range(start, min(count, start + 10_000))))


def _cluster_cpu_s() -> float:
    """Returns the CPU time of this process's descendants, with that of those that have ended."""
    fields = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            fields[int(stat.parent.name)] = stat.read_bytes().rpartition(b")")[2].split()
    pids = [os.getpid()]
    for pid in pids:
        pids += [child for child, its in fields.items() if int(its[1]) == pid]
    return sum(int(it) for pid in pids[1:] for it in fields[pid][11:15]) / os.sysconf("SC_CLK_TCK")


class _Comparison:
    def __init__(
        self, running: holdfast.LocalCluster, cluster: holdfast.Cluster, count: int
    ) -> None:
        cluster.volume("lake", create=True)
        self._topic = cluster.topic("events", create=True, partitions=_PARTITIONS)
        _fill(self._topic, count)
        self._count, self._names = count, (f"db.t{it}" for it in itertools.count())
        url, key = f"http://{running.gateway_address('iceberg')}", cluster.keys.create()
        self._catalog = RestCatalog("holdfast", uri=url, warehouse="lake", token=key.token)
        self._catalog.create_namespace("db")
        self._settings = {
            "bootstrap.servers": running.gateway_address("kafka"),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": key.id,
            "sasl.password": key.secret,
            "group.id": "peer",
            "enable.auto.commit": False,
            "enable.metrics.push": False,
        }

    def ours(self) -> Sample:
        """Gives the topic a new table, and waits until that has all records."""

        def has_all() -> bool:
            progress = self._topic.describe().table_progress
            return progress is not None and not progress.lag_records

        name, started_s, cpu_s = next(self._names), time.perf_counter(), _cluster_cpu_s()
        self._topic.configure(table=f"lake.{name}")
        wait_for("the table", has_all, _DEADLINE_S)
        return self._checked(name, started_s, _cluster_cpu_s() - cpu_s)

    def peer(self) -> Sample:
        """Consumes all records, and appends them to a new table."""
        name, started_s, cpu_s = next(self._names), time.perf_counter(), time.process_time()
        consumer, table = Consumer(self._settings), None
        consumer.assign([TopicPartition("events", it, 0) for it in range(_PARTITIONS)])
        for start in range(0, self._count, _APPENDED_TOGETHER):
            found = consumer.consume(min(_APPENDED_TOGETHER, self._count - start), _DEADLINE_S)
            lines = io.BytesIO(b"\n".join([it.value() or b"" for it in found]))
            rows = pyarrow.json.read_json(lines)
            for column, values in (
                ("partition", pa.array([it.partition() for it in found], pa.int32())),
                ("offset", pa.array([it.offset() for it in found], pa.int64())),
                ("timestamp", pa.array([it.timestamp()[1] for it in found], pa.int64())),
                ("key", pa.array([it.key() for it in found], pa.binary())),
            ):
                rows = rows.append_column(column, values)
            table = table or self._catalog.create_table(name, rows.schema)
            table.append(rows)
        consumer.close()
        return self._checked(name, started_s, time.process_time() - cpu_s)

    def _checked(self, name: str, started_s: float, cpu_s: float) -> Sample:
        sample = Sample(self._count, time.perf_counter() - started_s, cpu_s)
        ids = self._catalog.load_table(name).scan(selected_fields=("id",)).to_arrow()["id"]
        if (len(ids), pc.count_distinct(ids).as_py()) != (self._count, self._count):
            raise RuntimeError(f"the table {name} does not have each record once")
        return sample


def measure(rounds: int, count: int = RECORDS) -> list[Figure]:
    """Returns the ratio of the CPU times."""
    with holdfast.LocalCluster(_LAYOUT) as running, running.connect() as cluster:
        comparison = _Comparison(running, cluster, count)
        pairs = alternate(comparison.ours, comparison.peer, rounds)
    beside = {
        name: f"{statistics.median(count * it.cpu_s / it.amount for it in samples):.2f} s"
        for name, samples in (("ours", pairs.ours), ("pyiceberg", pairs.limit))
    }
    bound = Bound(1, 0.5, at_least=False)
    return [Figure("topic_table_cpu_vs_pyiceberg", "", pairs.cpu_ratios(), bound, beside)]
