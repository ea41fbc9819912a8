"""A compacted topic, in which the last value of every key has to survive."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterator
from functools import partial
from random import Random
from typing import Any

from confluent_kafka import Producer

from holdfast import DeadlineExceeded, Record
from holdfast.local_cluster.waiting import wait_for
from tests.chaos.checker import ACKNOWLEDGED_MIN
from tests.chaos.history import Violation
from tests.chaos.workloads.interface import Workload
from tests.chaos.workloads.streams import client_settings
from tests.chaos.world import World

_TOPIC = "table"
_PARTITIONS = 2
_KEYS = 300
_SIZES = {0: 20, 20: 55, 2_000: 20, 40_000: 5}
"""Sizes and their weights. 0 stands for a tombstone."""
_UNANSWERED_MAX = 200
_DEADLINE_S = 90.0


class Compaction(Workload):
    """A few keys change all the time, and most of them rarely, so their values see many passes."""

    pause_s = 0.2

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._cluster = world.connect("tcp")
        self._topic = self._cluster.topic(
            _TOPIC,
            create=True,
            partitions=_PARTITIONS,
            redundancy="ec:4+2",
            cleanup_policy="compact",
            delete_retention_ms=5000,
            min_cleanable_dirty_ratio=0,
        )
        settings = {"enable.idempotence": True, "message.timeout.ms": 0, "compression.type": "lz4"}
        self._producer = Producer(client_settings(world, self._cluster, _TOPIC) | settings)
        self._numbers = itertools.count()
        self._last: dict[bytes, tuple[bytes | None, int | None]] = {}
        """The last acknowledged value of each key, and its offset if the producer was told."""
        self._outcomes: Counter[str] = Counter()

    def step(self, random: Random) -> None:
        for _ in range(random.randint(1, 6) if len(self._producer) < _UNANSWERED_MAX else 0):
            index = int(_KEYS * random.random() ** 4)
            (size,) = random.choices(list(_SIZES), list(_SIZES.values()))
            key = b"%d" % index
            value = next(self._numbers).to_bytes(4) + random.randbytes(size) if size else None
            delivered = partial(self._delivered, key, value)
            self._producer.produce(_TOPIC, value, key, index % _PARTITIONS, on_delivery=delivered)
        self._producer.poll(0)

    def _delivered(self, key: bytes, value: bytes | None, error: Any, message: Any) -> None:
        self._outcomes[f"compacted produce {error.name() if error else 'ok'}"] += 1
        if not error:
            self._last[key] = value, message.offset()

    def outcomes(self) -> Counter[str]:
        return self._outcomes

    def shortfalls(self) -> list[tuple[str, str]]:
        is_short = self._outcomes["compacted produce ok"] < ACKNOWLEDGED_MIN
        return [(_TOPIC, "few records were acknowledged")] if is_short else []

    def check(self) -> list[Violation]:
        """Compares the topic with the model until it is fully compacted, and deletes it."""
        broken = []
        if unanswered := self._producer.flush(_DEADLINE_S):
            broken.append(("unusable", f"{unanswered} records are unanswered"))

        def is_settled() -> bool:
            records = [it for number in range(_PARTITIONS) for it in self._topic.read(number)]
            broken.extend(itertools.islice(self._broken_rules(records), 10))
            return bool(broken) or len(records) == len({it.key for it in records})

        try:
            wait_for("the compaction of the topic", is_settled, _DEADLINE_S)
        except DeadlineExceeded as error:
            broken.append(("no_progress", str(error)))
        self._producer.purge()
        self._cluster.delete_topic(_TOPIC)
        return [Violation(rule, message, _TOPIC) for rule, message in broken]

    def _broken_rules(self, records: list[Record]) -> Iterator[tuple[str, str]]:
        newest = {it.key: it for it in records}
        for key in newest.keys() | self._last.keys():
            (value, offset), found = self._last.get(key, (None, None)), newest.get(key)
            if found is None and value is not None:
                yield "lost_record", f"the value of key {key!r} at offset {offset} is gone"
            elif found is not None and (found.value != value or offset not in (None, found.offset)):
                yield "wrong_bytes", f"key {key!r} has offset {found.offset}, not {offset}"
