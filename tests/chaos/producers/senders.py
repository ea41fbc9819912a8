"""Idempotent producers of librdkafka and of Kafka's Java client, which note what they report."""

from __future__ import annotations

import logging
import subprocess
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaException, Producer

from tests.chaos.producers.model import Sent

TOPIC = "orders"


class Sender(ABC):
    """One producer. `send` and `poll` are called from one thread."""

    name: str

    def __init__(self, clock: Callable[[], float]) -> None:
        self.sent: list[Sent] = []
        self.fatal_error = ""
        self._clock = clock
        self._reported = 0

    @property
    def unreported(self) -> int:
        return len(self.sent) - self._reported

    def send(self, partition: int, size: int) -> None:
        self.sent.append(record := Sent(self.name, len(self.sent), partition, self._clock()))
        self._send(record, size)

    def _report(self, number: int, outcome: int | str) -> None:
        self.sent[number].reported_s, self.sent[number].outcome = self._clock(), outcome
        self._reported += 1

    @abstractmethod
    def _send(self, record: Sent, size: int) -> None: ...

    @abstractmethod
    def poll(self) -> None:
        """Takes the reports that have arrived, and looks for a fatal error."""


class Librdkafka(Sender):
    name = "librdkafka"

    def __init__(
        self, clock: Callable[[], float], login: tuple[str, str, str], folder: Path
    ) -> None:
        super().__init__(clock)
        log = logging.Logger("librdkafka")  # noqa: LOG001
        log.addHandler(logging.FileHandler(folder / "librdkafka.log"))
        names = ("bootstrap.servers", "sasl.username", "sasl.password")
        settings = {
            **dict(zip(names, login, strict=True)),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "enable.metrics.push": False,
            "enable.idempotence": True,
            "batch.size": 50_000,  # So that small bursts make several batches.
            "logger": log,
        }
        self._producer = Producer(settings)

    def _send(self, record: Sent, size: int) -> None:
        delivered = partial(self._delivered, record.number)
        try:
            self._producer.produce(TOPIC, bytes(size), record.key, record.partition, delivered)
        except KafkaException as error:
            self._delivered(record.number, error.args[0], None)

    def _delivered(self, number: int, error: Any, message: Any) -> None:
        # A record that librdkafka takes as delivered because of a later one has no offset.
        self._report(number, error.name() if error else _or_unknown(message.offset()))

    def poll(self) -> None:
        try:
            self._producer.poll(0)
        except KafkaException as error:
            self.fatal_error = str(error)


def _or_unknown(offset: int | None) -> int:
    return -1 if offset is None else max(offset, -1)


class Java(Sender):
    name = "java"

    def __init__(
        self,
        clock: Callable[[], float],
        login: tuple[str, str, str],
        folder: Path,
        jars: Path,
        stack: ExitStack,
    ) -> None:
        super().__init__(clock)
        address, user, password = login
        (settings := folder / "producer.properties").write_text(
            f"bootstrap.servers={address}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"
            "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required "
            f'username="{user}" password="{password}";\nenable.metrics.push=false\n'
        )
        java = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", f"{jars}/*"]
        process = subprocess.Popen(
            [*java, Path(__file__).with_name("Sender.java"), settings],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stack.enter_context((folder / "java.log").open("w")),
            text=True,
        )
        self._process = stack.enter_context(process)
        reader = threading.Thread(target=self._read, daemon=True)
        reader.start()
        stack.callback(reader.join, 10)
        stack.callback(process.kill)

    def _send(self, record: Sent, size: int) -> None:
        print(TOPIC, record.partition, record.key, size, file=self._process.stdin, flush=True)

    def _read(self) -> None:
        for line in self._process.stdout or ():
            key, outcome = line.split()
            is_offset = outcome.lstrip("-").isdigit()
            self._report(int(key.partition("/")[2]), int(outcome) if is_offset else outcome)

    def poll(self) -> None:
        if self._process.poll() is not None:
            self.fatal_error = f"it has exited with status {self._process.returncode}"
