"""An idempotent Kafka producer and a consumer group, through two gateways."""

from __future__ import annotations

import itertools
import logging
from collections import Counter
from functools import partial
from random import Random
from typing import Any

from confluent_kafka import Consumer, Producer

from holdfast import Cluster
from tests.chaos.checker import ACKNOWLEDGED_MIN
from tests.chaos.history import WRONG_BYTES, Violation
from tests.chaos.log_model import broken_rules
from tests.chaos.workloads.interface import Workload
from tests.chaos.world import World

_TOPIC = "stream"
_PARTITIONS = 3
_SIZES = {20: 70, 2_000: 25, 40_000: 5}
"""Sizes and their weights. The largest needs a slice, and the others travel inline."""
_UNANSWERED_MAX = 200
_DRAIN_DEADLINE_S = 90.0


class Streams(Workload):
    pause_s = 0.15

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._cluster = world.connect("tcp")
        self._topic = self._cluster.topic(
            _TOPIC, create=True, partitions=_PARTITIONS, redundancy="ec:4+2"
        )
        settings = client_settings(world, self._cluster, _TOPIC)
        self._producer = Producer(settings | {"enable.idempotence": True, "message.timeout.ms": 0})
        # A commit that is lost makes it start again, and one that is too high makes it skip.
        group = {"group.id": "chaos", "auto.offset.reset": "earliest", "check.crcs": True}
        timing = {"session.timeout.ms": 10_000, "auto.commit.interval.ms": 1000}
        self._consumer = Consumer(settings | group | timing)
        self._consumer.subscribe([_TOPIC])
        self._numbers = itertools.count()
        self._acknowledged: list[dict[int, int | None]] = [{} for _ in range(_PARTITIONS)]
        self._consumed: list[list[tuple[int, int]]] = [[] for _ in range(_PARTITIONS)]
        self._outcomes: Counter[str] = Counter()

    def step(self, random: Random) -> None:
        for _ in range(random.randint(1, 6) if len(self._producer) < _UNANSWERED_MAX else 0):
            number, partition = next(self._numbers), random.randrange(_PARTITIONS)
            (size,) = random.choices(list(_SIZES), list(_SIZES.values()))
            delivered = partial(self._delivered, number)
            value = _value(partition, number, size)
            self._producer.produce(_TOPIC, value, partition=partition, on_delivery=delivered)
        self._producer.poll(0)
        self._consume(0)

    def _delivered(self, number: int, error: Any, message: Any) -> None:
        self._outcomes[f"kafka produce {error.name() if error else 'ok'}"] += 1
        if not error:
            self._acknowledged[message.partition()][number] = message.offset()

    def _consume(self, wait_s: float) -> None:
        for message in self._consumer.consume(500, wait_s):
            error, partition = message.error(), message.partition()
            self._outcomes[f"kafka consume {error.name() if error else 'ok'}"] += 1
            if not error:
                number = _number(partition, message.value())
                self._consumed[partition].append((message.offset(), number))

    def outcomes(self) -> Counter[str]:
        return self._outcomes

    def shortfalls(self) -> list[tuple[str, str]]:
        is_short = sum(map(len, self._acknowledged)) < ACKNOWLEDGED_MIN
        return [(_TOPIC, "few records were acknowledged")] if is_short else []

    def check(self) -> list[Violation]:
        """Compares what the clients saw with what the Python API reads, and deletes the topic."""
        violations = []
        if unanswered := self._producer.flush(_DRAIN_DEADLINE_S):
            violations.append(Violation("unusable", f"{unanswered} records are unanswered", _TOPIC))
        logs = [
            [_number(partition, record.value) for record in self._topic.read(partition)]
            for partition in range(_PARTITIONS)
        ]
        end_s = self.world.now() + _DRAIN_DEADLINE_S
        while self.world.now() < end_s and any(
            len(dict(consumed)) < len(log)
            for consumed, log in zip(self._consumed, logs, strict=True)
        ):
            self._consume(0.2)
        self._consumer.close()
        self._producer.purge()
        for partition, log in enumerate(logs):
            broken = broken_rules(log, self._acknowledged[partition], self._consumed[partition])
            violations += [
                Violation(rule, message, f"{_TOPIC}-{partition}")
                for rule, message in itertools.islice(broken, 10)
            ]
        self._cluster.delete_topic(_TOPIC)
        return violations


def client_settings(world: World, cluster: Cluster, topic: str) -> dict[str, Any]:
    """Returns the settings of librdkafka, with a new key for a topic."""
    key = cluster.keys.create(topics=[topic])
    log = logging.Logger("librdkafka")  # noqa: LOG001
    log.addHandler(logging.FileHandler(world.cluster.folder / "librdkafka.log"))
    return {
        "bootstrap.servers": ",".join(gateway.endpoint for gateway in world.kafka_gateways),
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": key.id,
        "sasl.password": key.secret,
        "reconnect.backoff.max.ms": 1000,
        "enable.metrics.push": False,
        "logger": log,
    }


def _value(partition: int, number: int, size: int) -> bytes:
    return number.to_bytes(4) + Random(f"{partition}/{number}/{size}").randbytes(size)


def _number(partition: int, value: bytes | None) -> int:
    number = int.from_bytes((value := value or b"")[:4])
    return number if value == _value(partition, number, max(0, len(value) - 4)) else WRONG_BYTES
