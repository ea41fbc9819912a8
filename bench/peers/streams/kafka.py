"""Throughput, latency and commits through librdkafka, with an idempotent producer."""

from __future__ import annotations

import itertools
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import partial

import numpy as np
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from bench.figure import Bound, Figure
from bench.peers.gateways.store import HOLDFAST, Measurement, Node, Results, compare, in_turns
from bench.peers.streams.brokers import Holdfast, Kafka, Settings

RECORD_BYTES, PARTITIONS, RECORDS = 1 << 10, 8, 200_000
LATENCY_RECORDS, LATENCY_PAUSE_S = 100, 0.005
ROUNDS_MAX, WARM_UP_ROUNDS = 5, 3
SYNCED, UNSYNCED = "kafka-synced", "kafka-unsynced"
COMMITS = {"commit": 10_000, "single_commit": 1000}
QUEUED_COMMITS = 100
"""The consumer waits for the response to one in this many."""
BOUNDS = {
    "produce": Bound(1.3, 2),
    "consume": Bound(0.9, 1.3),
    "latency": Bound(1.6, 1, at_least=False),
    "commit": Bound(3, 1, at_least=False),
}
TIMEOUT_S = 120
_NUMBERS = itertools.count()


@dataclass
class Bed:
    """A broker, the settings of its clients, and those of its topics."""

    node: Node
    client: Settings
    topics: dict[str, str] = field(default_factory=dict)

    def throughput(self) -> dict[str, Measurement]:
        """Fills a new topic, and reads it from the beginning."""
        topic, producer = self._new_topic(PARTITIONS, {})
        generator = np.random.default_rng(1)
        values = [generator.bytes(RECORD_BYTES) for _ in range(1000)]

        def produce() -> tuple[float, float]:
            start_s = time.perf_counter()
            for number in range(RECORDS):
                producer.produce(topic, values[number % 1000], None, number % PARTITIONS)
            _flush(producer)
            return RECORDS * RECORD_BYTES, time.perf_counter() - start_s

        def consume() -> tuple[float, float]:
            start_s = time.perf_counter()
            consumer.assign([TopicPartition(topic, it, 1) for it in range(PARTITIONS)])
            left = RECORDS
            while left:
                if not (messages := consumer.consume(min(left, 1000), TIMEOUT_S)):
                    raise RuntimeError(f"{left} records did not arrive")
                if len(messages[-1]) != RECORD_BYTES:
                    raise RuntimeError(f"a record is wrong: {messages[-1].error()}")
                left -= len(messages)
            return RECORDS * RECORD_BYTES, time.perf_counter() - start_s

        produced = self.node.sample(produce)
        with closing(self._consumer(topic)) as consumer:
            return {"produce": produced, "consume": self.node.sample(consume)}

    def latency(self) -> dict[str, Measurement]:
        """Sends one record at a time to a waiting consumer. The rate is 1 / the median."""
        topic, producer = self._new_topic(1, {"linger.ms": 0})

        def exchange() -> tuple[float, float]:
            seconds = []
            for _ in range(LATENCY_RECORDS):
                time.sleep(LATENCY_PAUSE_S)
                start_s = time.perf_counter()
                producer.produce(topic, bytes(RECORD_BYTES), None, 0)
                if len(consumer.poll(TIMEOUT_S) or b"") != RECORD_BYTES:
                    raise RuntimeError("the record did not arrive")
                seconds.append(time.perf_counter() - start_s)
                _flush(producer)
            return LATENCY_RECORDS, LATENCY_RECORDS * float(np.median(seconds))

        with closing(self._consumer(topic)) as consumer:
            consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
            consumer.poll(TIMEOUT_S)
            return {"latency": self.node.sample(exchange)}

    def commits(self) -> dict[str, Measurement]:
        """A member of a group commits after each record: without waiting for the response, which is
        librdkafka's default, and then one commit at a time."""
        topic, _ = self._new_topic(PARTITIONS, {})

        def commit(count: int, is_queued: bool) -> tuple[float, float]:
            start_s = time.perf_counter()
            for number in range(1, count + 1):
                offsets = [TopicPartition(topic, number % PARTITIONS, number)]
                if is_queued and number % QUEUED_COMMITS:
                    consumer.commit(offsets=offsets)
                else:
                    consumer.commit(offsets=offsets, asynchronous=False)
            seconds, last = time.perf_counter() - start_s, TopicPartition(topic, count % PARTITIONS)
            if consumer.committed([last], TIMEOUT_S)[0].offset != count:
                raise RuntimeError("the last commit was not stored")
            return count, seconds

        with closing(self._consumer(topic, {"auto.offset.reset": "earliest"})) as consumer:
            consumer.subscribe([topic])
            consumer.poll(TIMEOUT_S)
            consumer.pause(consumer.assignment())
            return {
                load: self.node.sample(partial(commit, count, load == "commit"))
                for load, count in COMMITS.items()
            }

    def _new_topic(self, partitions: int, settings: Settings) -> tuple[str, Producer]:
        """Each partition gets one record, so that the producer is connected and has its id."""
        topic, admin = f"bench-{next(_NUMBERS)}", AdminClient(self.client)
        new = NewTopic(topic, partitions, config=self.topics)
        admin.create_topics([new], request_timeout=TIMEOUT_S)[topic].result()
        queue = {"queue.buffering.max.messages": RECORDS, "delivery.report.only.error": True}
        producer = Producer(
            self.client | queue | settings | {"enable.idempotence": True, "on_delivery": _fail}
        )
        for partition in range(partitions):
            producer.produce(topic, b"", None, partition)
        producer.list_topics(topic, TIMEOUT_S)
        _flush(producer)
        return topic, producer

    def _consumer(self, topic: str, more: Settings | None = None) -> Consumer:
        # By default librdkafka pauses for a second whenever its queue is full.
        settings = {"group.id": topic, "enable.auto.commit": False, "fetch.queue.backoff.ms": 1}
        consumer = Consumer(self.client | settings | (more or {}))
        consumer.get_watermark_offsets(TopicPartition(topic, 0), TIMEOUT_S)
        return consumer


def _fail(error: object, message: object) -> None:
    raise RuntimeError(f"a record was not acknowledged: {error}")


def _flush(producer: Producer) -> None:
    if producer.flush(TIMEOUT_S):
        raise RuntimeError("the broker did not acknowledge all records")


def sample(names: Sequence[str], rounds: int) -> Results:
    """Returns the samples of the named brokers, after rounds that warm them up."""
    with ExitStack() as stack:
        beds = {}
        if HOLDFAST in names:
            ours = stack.enter_context(Holdfast())
            beds[HOLDFAST] = Bed(ours, ours.start())
        if SYNCED in names:
            kafka = stack.enter_context(Kafka())
            client = kafka.start()
            beds[SYNCED] = Bed(kafka, client, {"flush.messages": "1"})
            beds[UNSYNCED] = Bed(kafka, client)
        results: Results = {}
        for take in (Bed.throughput, Bed.latency, Bed.commits):
            if take is Bed.commits:  # Kafka never syncs them.
                beds.pop(UNSYNCED, None)
            in_turns(beds, WARM_UP_ROUNDS, take)
            results = {**results, **in_turns(beds, rounds, take)}
    return results


def measure(rounds: int) -> list[Figure]:
    """Returns three figures against Kafka when it syncs, three against its default, and the cost
    of commits."""
    results, figures = sample([HOLDFAST, SYNCED], min(rounds, ROUNDS_MAX)), []
    for load, samples in results.items():
        if load in COMMITS:
            figures.append(_cpu_figure(load, samples))
            continue
        for peer, suffix, bound in ((SYNCED, "peer", BOUNDS[load]), (UNSYNCED, "unsynced", None)):
            figure = compare(f"kafka_{load}_vs_{suffix}", samples, [peer], bound, is_bytes=True)
            if load == "latency":
                beside = {
                    name: f"{1000 / np.median([it.rate for it in samples[name]]):.2f} ms"
                    for name in (HOLDFAST, peer)
                }
                figure = Figure(figure.name, "", [1 / it for it in figure.values], bound, beside)
            figures.append(figure)
    return figures


def _cpu_figure(load: str, samples: Mapping[str, Sequence[Measurement]]) -> Figure:
    seconds = {
        name: np.array([sum(it.cpu_s.values()) - it.cpu_s["client"] for it in samples[name]])
        for name in (HOLDFAST, SYNCED)
    }
    beside = {name: f"{1e6 * np.median(values):.0f} us" for name, values in seconds.items()}
    ratios = (seconds[HOLDFAST] / seconds[SYNCED]).tolist()
    return Figure(f"kafka_{load}_cpu_vs_peer", "", ratios, BOUNDS.get(load), beside)
