"""A Kafka producer of JSON, and the table that two gateways keep for its topic."""

from __future__ import annotations

import itertools
import json
from collections import Counter
from functools import partial
from random import Random
from typing import Any

from confluent_kafka import Producer

from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.tables import Warehouse
from tests.chaos.checker import ACKNOWLEDGED_MIN
from tests.chaos.history import Violation
from tests.chaos.workloads.interface import Workload
from tests.chaos.workloads.streams import client_settings
from tests.chaos.world import World
from tests.support.streams.events import chat, comparable, values_of

_NAME = "events"
"""Of the topic, the volume and the table."""
_UNANSWERED_MAX = 200
_DRAIN_DEADLINE_S = 120.0


class TopicTable(Workload):
    """Retention would drop each record at once, so only its wait for the table keeps any."""

    pause_s = 0.2

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._cluster = world.connect("tcp")
        self._volume = self._cluster.volume(_NAME, create=True, redundancy="ec:4+2")
        self._topic = self._cluster.topic(
            _NAME,
            create=True,
            partitions=3,
            redundancy="ec:4+2",
            retention_ms=1,
            table=f"{_NAME}.default.{_NAME}",
            table_interval_ms=1500,
        )
        settings = client_settings(world, self._cluster, _NAME)
        self._producer = Producer(settings | {"enable.idempotence": True, "message.timeout.ms": 0})
        self._numbers = itertools.count()
        self._acknowledged: dict[int, tuple[int, int | None]] = {}
        self._outcomes: Counter[str] = Counter()

    def step(self, random: Random) -> None:
        for _ in range(random.randint(1, 4) if len(self._producer) < _UNANSWERED_MAX else 0):
            number = next(self._numbers)
            delivered = partial(self._delivered, number)
            value = json.dumps(_event(number))
            self._producer.produce(_NAME, value, str(number), on_delivery=delivered)
        self._producer.poll(0)

    def _delivered(self, number: int, error: Any, message: Any) -> None:
        self._outcomes[f"table produce {error.name() if error else 'ok'}"] += 1
        if not error:
            self._acknowledged[number] = message.partition(), message.offset()

    def outcomes(self) -> Counter[str]:
        return self._outcomes

    def shortfalls(self) -> list[tuple[str, str]]:
        is_short = len(self._acknowledged) < ACKNOWLEDGED_MIN
        return [(_NAME, "few records were acknowledged")] if is_short else []

    def check(self) -> list[Violation]:
        """Compares the table with what was acknowledged, and deletes it and the topic."""
        found = []
        if unanswered := self._producer.flush(_DRAIN_DEADLINE_S):
            found.append(("unusable", f"{unanswered} records are unanswered"))
        self._producer.purge()
        wait_for("the table of a topic", self._is_up_to_date, _DRAIN_DEADLINE_S)
        table = Warehouse(self._volume).load_table(("default", _NAME))
        rows = table.scan().to_arrow().to_pylist()
        self._outcomes["table commits"] = len(table.snapshots())
        counts = Counter(int(row["_record_key"]) for row in rows)
        found += [("lost", f"record {it} is missing") for it in self._acknowledged.keys() - counts]
        found += [("duplicate", f"record {it} has {n} rows") for it, n in counts.items() if n > 1]
        found += [
            ("wrong_bytes", f"{row} is wrong") for row in rows if not self._is_right(row, table)
        ]
        self._cluster.delete_topic(_NAME)
        self._cluster.delete_volume(_NAME, force=True)
        return [Violation(rule, message, _NAME) for rule, message in found[:10]]

    def _is_up_to_date(self) -> bool:
        progress = self._topic.describe().table_progress
        return progress is not None and not progress.lag_records

    def _is_right(self, row: dict[str, Any], table: Any) -> bool:
        number = int(row["_record_key"])
        partition, offset = self._acknowledged.get(number, (row["_record_partition"], None))
        return (
            values_of(table, [row]) == [comparable(_event(number))]
            and not row["_record_error"]
            and row["_record_partition"] == partition
            and offset in (None, row["_record_offset"])
        )


def _event(number: int) -> dict[str, Any]:
    """New fields keep coming, and the types of earlier ones keep widening."""
    varying = {f"field_{number // 40}": 1 if number % 40 < 20 else 0.5}
    return chat(Random(number), number) | varying
