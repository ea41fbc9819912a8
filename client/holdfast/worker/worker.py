"""Registers the functions of a file, and keeps their deliveries running."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path

import structlog
from confluent_kafka import KafkaException

from holdfast import (
    Cluster,
    HoldfastError,
    NotFound,
    Unauthenticated,
    Unavailable,
)
from holdfast._functions.declaration import FunctionSpec
from holdfast._functions.registry import resource_name
from holdfast.worker.delivery import Delivery
from holdfast.worker.process import Connection, FunctionProcess, NotLoadedError
from holdfast.worker.registration import register

_LOG = structlog.get_logger("worker")
_CHECK_S = 5
_CONNECT_S = 30
_TRIM_S = 3600
_KEPT_MS = 7 * 86_400_000
"""Events that are done are kept this long, for replays."""


@dataclass(frozen=True, slots=True)
class KafkaOptions:
    """Options that override the Kafka gateways which the cluster lists."""

    address: str = ""
    tls: bool = False
    ca_file: str = ""


class Worker:
    """Runs one thread and one process for each concurrent call."""

    def __init__(self, path: Path, connection: Connection, kafka: KafkaOptions) -> None:
        self._path, self._connection, self._kafka = path, connection, kafka
        self._settings: dict[str, str] = {}
        """The Kafka client's settings. Deliveries reconnect when this dict is replaced."""
        self.stopping = threading.Event()
        """Set it to make `run` return, once the calls in progress have ended."""

    def run(self, on_ready: Callable[[list[str]], None], replace: bool = False) -> None:
        """Runs the functions until `stopping` is set. Raises if the first load of the file fails,
        the key stops working, or a function is deleted. `replace` is as for `register`."""
        with contextlib.ExitStack() as stack:
            cluster = stack.enter_context(self._connection.open())

            def new_process() -> FunctionProcess:
                process = FunctionProcess(self._path, self._connection, self.stopping)
                stack.callback(process.kill)
                process.start()
                return process

            self._find_gateways(cluster)
            processes = [new_process()]
            specs = list(processes[0].specs.values())
            for spec in specs:
                register(cluster, spec, replace)
            slots = [spec for spec in specs for _ in range(spec.concurrency)]
            processes += [new_process() for _ in slots[1:]]
            threads = stack.enter_context(ThreadPoolExecutor(len(slots), "holdfast-function"))
            stack.callback(self.stopping.set)
            pairs = zip(slots, processes, strict=True)
            running = [threads.submit(self._deliver, cluster, *pair) for pair in pairs]
            on_ready([spec.name for spec in specs])
            trim_at_s = 0.0
            while not (ended := wait(running, _CHECK_S, FIRST_EXCEPTION).done):
                if is_trim_due := time.monotonic() > trim_at_s:
                    trim_at_s = time.monotonic() + _TRIM_S
                self._check(cluster, specs, is_trim_due)
            for each in ended:
                each.result()

    def _deliver(self, cluster: Cluster, spec: FunctionSpec, process: FunctionProcess) -> None:
        is_first = True
        while not self.stopping.is_set():
            # Join the group only after the load, so other workers get the events until then.
            if not process.load(spec.name):
                continue
            settings = self._settings
            with contextlib.closing(Delivery(spec, process, cluster, settings)) as delivery:
                try:
                    if is_first:
                        delivery.consumer.list_topics(resource_name(spec.name), timeout=_CONNECT_S)
                except KafkaException:
                    raise Unavailable(
                        f"cannot connect to the Kafka gateway at {settings['bootstrap.servers']}: "
                        "see --kafka, --kafka-tls and --kafka-ca-cert"
                    ) from None
                is_first = False
                with contextlib.suppress(NotLoadedError):
                    while settings is self._settings and not self.stopping.is_set():
                        delivery.step()

    def _find_gateways(self, cluster: Cluster) -> None:
        """Updates the Kafka settings if the key has changed, or all gateways in use are gone."""
        key = cluster._key()  # A role's key changes when the role is changed.
        if self._settings.get("sasl.password", key) != key:
            self._settings = self._settings | {"sasl.password": key}
        addresses, has_tls = [self._kafka.address], self._kafka.tls
        if not self._kafka.address:
            # Wait briefly: a new metadata leader knows no gateways until they announce themselves.
            gateways, deadline_s = cluster.gateways("kafka"), time.monotonic() + _CHECK_S
            while not gateways and time.monotonic() < deadline_s:
                if self._settings or self.stopping.wait(0.2):
                    break
                gateways = cluster.gateways("kafka")
            if not gateways:
                raise Unavailable(
                    "no Kafka gateway is running, and workers get their events through one: start "
                    "it with `holdfast up --serve kafka` or `holdfast gateway kafka`"
                )
            has_tls = any(gateway.tls for gateway in gateways)
            addresses = [gateway.address for gateway in gateways if gateway.tls == has_tls]
        known = self._settings.get("bootstrap.servers", "")
        if known == self._kafka.address != "" or set(addresses) & set(known.split(",")):
            return
        ca_file = self._kafka.ca_file or self._connection.ca_file
        self._settings = {
            "bootstrap.servers": ",".join(addresses),
            "security.protocol": "SASL_SSL" if has_tls else "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": cluster.tenant,
            "sasl.password": key,
            **({"ssl.ca.location": ca_file} if has_tls and ca_file else {}),
        }

    def _check(self, cluster: Cluster, specs: list[FunctionSpec], is_trim_due: bool) -> None:
        """Runs periodic checks, and raises on errors that the Kafka client would retry forever."""
        try:
            for spec in specs:
                try:
                    cluster.streams.describe(resource_name(spec.name))
                except NotFound:
                    raise NotFound(f"function {spec.name!r} was deleted") from None
            self._find_gateways(cluster)
            for spec in specs if is_trim_due else ():
                _trim(cluster, resource_name(spec.name))
        except (NotFound, Unauthenticated):
            raise
        except HoldfastError as error:
            _LOG.warning("a periodic check failed, and the worker goes on", error=error.message)


def _trim(cluster: Cluster, name: str) -> None:
    topic, before_ms = cluster.topic(name), int(1000 * time.time()) - _KEPT_MS
    for done in cluster.streams.committed(name, [name]):
        recent = topic.offset_for_time(done.partition, before_ms)
        offset = min(done.offset, done.end_offset if recent is None else recent[0])
        if offset > done.start_offset:
            topic.delete_records(done.partition, offset)
