"""The traffic and the faults of the producers' run."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from random import Random

import holdfast
from tests.chaos.checker import ACKNOWLEDGED_MIN, Finding
from tests.chaos.producers.model import Stored, broken_rules
from tests.chaos.producers.senders import TOPIC, Java, Librdkafka, Sender
from tests.chaos.run import schedule
from tests.chaos.world import HEAL_DEADLINE_S
from tests.support.patience import PATIENT
from tests.support.streams.batches import batch

_PARTITIONS = 48
"""So many that most bursts go to one which has never seen the producer, or has forgotten it."""
_SMALL = (20, 2_000)
_SIZES = (*_SMALL, 30_000, 60_000)
"""The largest two need the data nodes, and the others travel inline."""
_UNREPORTED_MAX = 60
_PAUSE_S = 0.05
_LINGER_S = 0.01
"""Longer than the clients wait before they send a batch."""
_STALE_S = 10.0
"""For how long a client may still believe that a topic does not exist."""


class Run:
    def __init__(self, local: holdfast.LocalCluster, stack: ExitStack, jars: Path | None) -> None:
        self.faults = Counter[str]()
        self._local, self._began = local, time.monotonic()
        self._cluster = stack.enter_context(local.connect(timeouts=PATIENT))
        self._create_topic()
        self.senders: list[Sender] = [Librdkafka(self._now, self._login(), local.directory)]
        if jars is not None:
            self.senders.append(Java(self._now, self._login(), local.directory, jars, stack))
        self._stored: list[Stored] = []
        self._deletions: list[tuple[float, float]] = []
        self._refusals: list[tuple[float, float]] = []
        self._stopping = threading.Event()

    def play(self, seed: int, seconds: float) -> list[Finding]:
        threads = [
            threading.Thread(target=self._work, args=(it, Random(f"{seed}/{it.name}")), daemon=True)
            for it in self.senders
        ]
        streams = self._cluster.streams
        idle = {"producer_id": streams.new_producer_id(), "epoch": 0}
        streams.create("idle")
        streams.append([("idle", 0, batch(b"first", sequence=0, **idle))])
        for thread in threads:
            thread.start()
        try:
            self._inject(seed, seconds)
        finally:
            self._stopping.set()
            for thread in threads:
                thread.join(HEAL_DEADLINE_S)
        self._read_topic()
        found = list(self._findings())
        (after_gap,) = streams.append([("idle", 0, batch(b"last", sequence=9, **idle))])
        if isinstance(after_gap, Exception):
            found.append(("no_progress", f"an idle producer has not expired: {after_gap}"))
        return found

    def _findings(self) -> Iterator[Finding]:
        for sender in self.senders:
            if sender.fatal_error:
                yield "fatal_error", f"{sender.name}: {sender.fatal_error}"
            if sum(isinstance(it.outcome, int) for it in sender.sent) < ACKNOWLEDGED_MIN:
                yield "no_progress", f"{sender.name} has delivered few records"
        sent = [record for sender in self.senders for record in sender.sent]
        yield from broken_rules(sent, self._stored, self._deletions, self._refusals)

    def _work(self, sender: Sender, random: Random) -> None:
        """Sends bursts to one partition each, and in the end waits for all reports."""
        while not sender.fatal_error and (sender.unreported or not self._stopping.is_set()):
            # Alone, a small batch does not share the fate of later large ones in its flush.
            is_alone = self._now() % 20 > 7
            has_room = sender.unreported < (1 if is_alone else _UNREPORTED_MAX)
            if has_room and not self._stopping.is_set():
                partition = random.randrange(random.choice((2, _PARTITIONS, _PARTITIONS)))
                later = random.choices(_SMALL if is_alone else _SIZES, k=random.randint(1, 4))
                for size in (random.choice(_SIZES), *later):
                    sender.send(partition, size)
                    _hold(random.choice((0, _LINGER_S)))
            _hold(_PAUSE_S)
            sender.poll()

    def _inject(self, seed: int, seconds: float) -> None:
        """About half of the faults begin while the one before them lasts."""
        kinds: dict[str, Callable[[Random], AbstractContextManager[None]]] = {
            "nodes_away": self._nodes_away,
            "quota": self._fill_quota,
            "create_again": self._create_again,
        }
        faults = schedule(seed, list(kinds))
        _hold(5)
        while self._now() < seconds:
            name, random = next(faults)
            names = [name, *random.sample(sorted(kinds.keys() - {name}), random.randint(0, 1))]
            with ExitStack() as stack:
                # The last read of a topic needs its data nodes.
                for each in sorted(names, key=lambda it: it == "nodes_away"):
                    print(f"{self._now():8.3f}  fault: {each}", flush=True)
                    self.faults[each] += 1
                    stack.enter_context(kinds[each](random))
                    _hold(random.uniform(0, 1))
                _hold(random.uniform(1, 4))
            _hold(random.uniform(1, 3))

    @contextmanager
    def _nodes_away(self, random: Random) -> Iterator[None]:
        """Batches that need the data nodes fail, and those that travel inline do not."""
        nodes = random.sample(self._local.data_nodes, 2)
        for node in nodes:
            random.choice((node.kill, node.stop))()
        yield
        for node in nodes:
            node.start()
        self._local.wait_for_nodes(len(self._local.data_nodes), HEAL_DEADLINE_S)

    @contextmanager
    def _fill_quota(self, random: Random) -> Iterator[None]:
        """Small batches still fit behind large ones that do not."""
        local, start_s = self._local, self._now()
        used_bytes = self._cluster.streams.describe(TOPIC).used_bytes
        quota_bytes = used_bytes + random.randint(50_000, 500_000)
        local.admin.set_volume_quota(local.tenant, quota_bytes=quota_bytes)
        yield
        local.admin.set_volume_quota(local.tenant, quota_bytes=0)
        self._refusals.append((start_s, self._now()))

    @contextmanager
    def _create_again(self, random: Random) -> Iterator[None]:
        start_s = self._read_topic()
        self._cluster.delete_topic(TOPIC)
        self._deletions.append((start_s, self._now()))
        _hold(random.choice((0, 0, 0.5)))
        self._create_topic()
        self._refusals.append((start_s, self._now() + _STALE_S))
        yield

    def _login(self) -> tuple[str, str, str]:
        key = self._cluster.keys.create(topics=[TOPIC], actions=["write"])
        return self._local.gateway_address("kafka"), key.id, key.secret

    def _create_topic(self) -> None:
        self._cluster.streams.create(TOPIC, partitions=_PARTITIONS, redundancy="mirror:3")

    def _read_topic(self) -> float:
        """Reads until little is new, and returns when the last pass began."""
        topic, offsets = self._cluster.topic(TOPIC), [0] * _PARTITIONS
        for _ in range(3):
            start_s = self._now()
            for held in topic.describe().ranges:
                if held.end_offset > offsets[held.partition]:
                    for it in topic.read(held.partition, offsets[held.partition]):
                        self._stored.append(Stored(it.key.decode(), it.partition, it.offset))
                        offsets[held.partition] = it.offset + 1
        return start_s

    def _now(self) -> float:
        return time.monotonic() - self._began


def _hold(seconds: float) -> None:
    threading.Event().wait(seconds)
