"""One member of a function's consumer group, which makes one call at a time."""

from __future__ import annotations

import contextlib
from threading import Thread
from time import monotonic
from typing import cast

import structlog
from confluent_kafka import Consumer, KafkaError, KafkaException, Message, TopicPartition

from holdfast import Cluster, Event, HoldfastError, Record
from holdfast._events import parsed_event
from holdfast._functions.declaration import FunctionSpec
from holdfast._functions.registry import (
    ERROR_HEADER,
    ID_HEADER,
    REPLAYED_HEADER,
    dead_letter_topic,
    resource_name,
)
from holdfast.worker.backlog import Backlog, Key, Pending
from holdfast.worker.losses import LossCounter
from holdfast.worker.process import LOAD_S_MAX, FunctionProcess
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_kvstore.triggers import RESET_KINDS

_LOG = structlog.get_logger("worker")
_POLL_S = 0.5
_BACKOFF_S_MAX = 300
_CLUSTER_RETRY_S = 5
_WARNING_S = 10
_CLOSE_S = 10
_SPARE_EVENTS, _SPARE_BYTES = 1000, 8 << 20
"""Partitions are paused when the backlog exceeds one batch by this many events or bytes."""


class Delivery:
    """Delivers events to a function. An event is committed once it is handled or dead-lettered."""

    def __init__(
        self,
        spec: FunctionSpec,
        process: FunctionProcess,
        cluster: Cluster,
        settings: dict[str, str],
    ) -> None:
        self._spec, self._process, self._cluster, self._settings = spec, process, cluster, settings
        self._backlog = Backlog(spec.batch_bytes)
        self._paused: set[Key] = set()
        """The paused partitions. Each is resumed when its queue is empty."""
        self._quiet_until_s = 0.0
        self._source_id = 0
        self._check_source_at_s = 0.0
        self._join()

    def _join(self) -> None:
        spec, group = self._spec, resource_name(self._spec.name)
        self.consumer = Consumer(
            {
                **self._settings,
                "group.id": group,
                "partition.assignment.strategy": "cooperative-sticky",
                "auto.offset.reset": "earliest",
                "enable.auto.offset.store": False,
                "enable.partition.eof": bool(spec.topic),
                "auto.commit.interval.ms": 500,
                "session.timeout.ms": 10_000,
                "heartbeat.interval.ms": 1000,
                "max.poll.interval.ms": int(1000 * (2 * (spec.timeout_s + LOAD_S_MAX))),
                "queued.max.messages.kbytes": 8192,
                "topic.metadata.refresh.interval.ms": 30_000,
                "reconnect.backoff.max.ms": 2000,
                "enable.metrics.push": False,
                "log_level": 2,
                "error_cb": self._warn,
            }
        )
        self._losses = LossCounter(spec, self._cluster, self.consumer)
        topics = [group, spec.topic] if spec.topic else [group]
        self.consumer.subscribe(topics, on_revoke=self._forget, on_lost=self._forget)

    def step(self) -> None:
        """Makes one call, if a batch is full or due soon. Raises NotLoadedError."""
        if self._spec.topic and monotonic() >= self._check_source_at_s:
            self._check_source()
        is_due = self._fill() or self._backlog.due_s() <= monotonic()
        if is_due and (batch := self._backlog.next_batch(monotonic())):
            self._deliver(batch)

    def _fill(self) -> bool:
        """Adds to the backlog for a short time, and returns whether a batch is full.

        It polls at least once, which keeps this consumer in its group.
        """
        spec, end_s = self._spec, monotonic() + _POLL_S
        due_s, size_max = min(end_s, self._backlog.due_s()), spec.batch_size or 1
        count, nbytes = self._backlog.ready_size(monotonic())

        def is_full() -> bool:
            return count >= size_max or nbytes >= spec.batch_bytes

        while pending := self._poll(0 if is_full() else max(0, due_s - monotonic())):
            self._backlog.add(pending)
            count, nbytes = count + (pending.record is not None), nbytes + pending.nbytes
            due_s = min(due_s, pending.due_s)
            if count > size_max + _SPARE_EVENTS or nbytes > spec.batch_bytes + _SPARE_BYTES:
                self._pause(pending.key)
            if is_full() or monotonic() > end_s:
                break
        return is_full()

    def _poll(self, wait_s: float) -> Pending | None:
        spec = self._spec
        if (message := self.consumer.poll(wait_s)) is None:
            return None
        error, is_source = message.error(), message.topic() == spec.topic
        is_paused = (message.topic(), message.partition()) in self._paused
        if is_source and self._losses.has_passed(message) and self._check_source():
            return None
        if error is None:
            assert not is_paused, "a paused partition yields no record"
            record = _event(message)
            pending = Pending(_position(message, 1), record, not is_source, monotonic())
            event = parsed_event(record)
            pending.hops, pending.nbytes = event.hops, _size_of(record)
            if spec.batch_size and not _refusal(spec, event):
                pending.batch_size = spec.batch_size
                pending.due_s += spec.batch_wait_s
            return pending
        if error.code() != KafkaError._PARTITION_EOF:
            self._warn(error)
        elif is_source and not is_paused:
            return Pending(_position(message, 0), None, is_counted=False, due_s=monotonic())
        return None

    def close(self) -> None:
        """Commits and leaves the group, with a timeout: the Kafka client alone may wait forever."""
        closing = Thread(target=self.consumer.close, name="holdfast-close", daemon=True)
        closing.start()
        closing.join(_CLOSE_S)

    def _check_source(self) -> bool:
        """Rejoins the group and returns True if the topic was deleted and created again.

        The old consumer would keep its positions in the former topic.
        """
        self._check_source_at_s = monotonic() + _CLUSTER_RETRY_S
        former = self._source_id
        with contextlib.suppress(HoldfastError):
            self._source_id = self._cluster.streams.describe(self._spec.topic).id
        if former in (0, self._source_id):
            return False
        _LOG.warning("the function's topic was created again", function=self._spec.name)
        self.close()
        self._backlog.queues.clear()
        self._paused.clear()
        with contextlib.suppress(HoldfastError):
            self._losses.delete_stale_offsets()
        self._join()
        return True

    def _deliver(self, batch: list[Pending]) -> None:
        for pending in batch:
            if (wait_s := self._count_losses(pending)) is not None:
                self._delay(pending.key, wait_s)
                return
        first = batch[0]
        if len(batch) > 1:
            if error := self._call(batch):
                self._split(batch, error)
                return
        elif first.record and (wait_s := self._attempt(first, first.record)) is not None:
            first.batch_size = 1
            self._delay(first.key, wait_s)
            return
        for pending in batch:
            self._backlog.remove(pending)
        for key, partition in {it.key: it.next_offset for it in batch}.items():
            with contextlib.suppress(KafkaException):  # The partition was reassigned.
                if key not in self._backlog.queues:
                    self._resume(key)
                self.consumer.store_offsets(offsets=[partition])
                self._losses.note_stored(partition)

    def _call(self, batch: list[Pending]) -> str:
        """Calls the function with a batch, and returns the error message, or "" on success."""
        for pending in batch:
            pending.calls += 1
        records = [it.record for it in batch if it.record]
        return self._process.call(self._spec, records, max(it.calls for it in batch))

    def _split(self, batch: list[Pending], error: str) -> None:
        """Schedules the halves of a failed batch for immediate delivery, to isolate a bad event."""
        log = _LOG.bind(function=self._spec.name, events=len(batch), error=error)
        log.warning("call failed, and its batch is split")
        now_s = monotonic()
        for pending in batch:
            pending.batch_size, pending.due_s = (len(batch) + 1) // 2, min(pending.due_s, now_s)

    def _delay(self, key: Key, wait_s: float) -> None:
        head = self._backlog.queues[key][0]
        head.is_delayed, head.due_s = True, monotonic() + wait_s
        self._pause(key)

    def _pause(self, key: Key) -> None:
        self._paused.add(key)
        with contextlib.suppress(KafkaException):  # The partition was reassigned.
            self.consumer.pause([TopicPartition(*key)])

    def _resume(self, key: Key) -> None:
        if key in self._paused:
            self._paused.remove(key)
            self.consumer.resume([TopicPartition(*key)])

    def _count_losses(self, pending: Pending) -> float | None:
        """Counts the events lost before `pending`. Returns None, or the seconds until a retry."""
        if pending.is_counted:
            return None
        place = pending.next_offset
        offset = place.offset - (pending.record is not None)
        try:
            pending.next_offset = self._losses.advance(place.partition, offset, place.offset)
        except HoldfastError as error:
            log = _LOG.bind(function=self._spec.name, error=error.message)
            log.warning("failed to check for lost events, and will try again")
            return _CLUSTER_RETRY_S
        pending.is_counted = True
        return None

    def _attempt(self, pending: Pending, record: Event) -> float | None:
        """Delivers or dead-letters one event. Returns None, or the seconds until a retry."""
        spec, event = self._spec, parsed_event(record)
        log = _LOG.bind(function=spec.name, id=event.id, path=event.path)
        if refusal := _refusal(spec, event):
            pending.error = refusal
        elif pending.attempts <= spec.retries + pending.extra_attempts:
            pending.attempts += 1
            pending.error = self._call([pending])
            if not pending.error:
                return None
            log.warning("call failed", attempt=pending.attempts, error=pending.error)
            # Store the dead letter in the next step, not now. The call may have failed because the
            # worker is being stopped, and then there is no next step.
            if pending.attempts > spec.retries:
                return 0
            return Backoff(spec.backoff_s, _BACKOFF_S_MAX).pause_s(pending.attempts - 1)
        notes = [(ERROR_HEADER, pending.error.encode()), (ID_HEADER, record.id.encode())]
        letter = Record(record.value, record.key, [*record.headers, *notes])
        try:
            self._cluster.topic(dead_letter_topic(spec.name)).produce_many(
                [letter], compression="gzip"
            )
        except HoldfastError as error:
            log.error("failed to store a dead letter, and will try again", error=error.message)
            # The same outage may have caused the call to fail, so allow one more attempt.
            pending.extra_attempts += error.retryable
            return _CLUSTER_RETRY_S
        log.error("stored a dead letter", error=pending.error)
        return None

    def _warn(self, error: KafkaError) -> None:
        """Logs an error of the Kafka client, at a limited rate, because it reports every retry."""
        if monotonic() > self._quiet_until_s:
            self._quiet_until_s = monotonic() + _WARNING_S
            _LOG.warning("Kafka error", function=self._spec.name, error=error.str())

    def _forget(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        for partition in partitions:
            if partition.topic == self._spec.topic:
                self._losses.forget(partition.partition)
            self._backlog.queues.pop(key := (partition.topic, partition.partition), None)
            if key in self._paused:
                self._paused.remove(key)
                consumer.resume([partition])


def _refusal(spec: FunctionSpec, event: Event) -> str:
    """Returns why an event becomes a dead letter without a call, or an empty string."""
    if event.hops >= spec.max_hops:
        return (
            f"it reached the hop limit of {spec.max_hops}: functions seem to trigger each other in "
            "a loop"
        )
    if spec.volume and event.kind in RESET_KINDS and event.kind not in spec.kinds:
        return (
            f"files may have been deleted without events, in a change of the kind {event.kind!r}: "
            "add that to the function's kinds, check there which files still exist, and replay"
        )
    return ""


def _position(message: Message, step: int) -> TopicPartition:
    partition, offset = message.partition(), message.offset()
    assert partition is not None and offset is not None, "a record or an end has a position"
    return TopicPartition(str(message.topic()), partition, offset + step)


def _size_of(record: Event) -> int:
    headers = sum(len(name) + len(value or b"") for name, value in record.headers)
    return len(record.key or b"") + len(record.value or b"") + headers


def _event(message: Message) -> Event:
    try:
        headers = cast("list[tuple[str, bytes | None]]", message.headers() or [])
    except (SystemError, UnicodeDecodeError):  # The name of a header is not text.
        headers = []
    original = (dict(headers).get(REPLAYED_HEADER) or b"").decode(errors="replace")
    return Event(
        id=original or f"{message.topic()}/{message.partition()}/{message.offset()}",
        time_ms=message.timestamp()[1],
        key=message.key(),
        value=message.value(),
        headers=headers,
    )
