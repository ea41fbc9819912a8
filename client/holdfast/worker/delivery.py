"""One member of a function's consumer group, which delivers events one at a time."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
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
from holdfast.worker.losses import LossCounter
from holdfast.worker.process import LOAD_S_MAX, FunctionProcess
from holdfast_kvstore.runtime.backoff import Backoff

_LOG = structlog.get_logger("worker")
_POLL_S = 0.5
_BACKOFF_S_MAX = 300
_CLUSTER_RETRY_S = 5
_WARNING_S = 10
_CLOSE_S = 10


@dataclass(slots=True)
class _Pending:
    """An event that is not done. While it waits, its partition is paused and the others go on."""

    next_offset: TopicPartition
    record: Event | None
    """None at the end of a partition, which may lie behind a gap."""
    is_counted: bool
    """Whether `next_offset` has the count of lost events, or needs none."""
    attempts: int = 0
    extra_attempts: int = 0
    due_s: float = 0
    error: str = ""


class Delivery:
    """An offset is committed only after its call has returned, or its dead letter is stored."""

    def __init__(
        self,
        spec: FunctionSpec,
        process: FunctionProcess,
        cluster: Cluster,
        settings: dict[str, str],
    ) -> None:
        self._spec, self._process, self._cluster, self._settings = spec, process, cluster, settings
        self._waiting: dict[tuple[str, int], _Pending] = {}
        self._has_polled = False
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
        """Makes one call, if a retry is due or an event arrives soon. Raises NotLoadedError."""
        if self._spec.topic and monotonic() >= self._check_source_at_s:
            self._check_source()
        first = min(self._waiting.values(), key=lambda it: it.due_s, default=None)
        wait_s = _POLL_S if first is None else min(_POLL_S, first.due_s - monotonic())
        # Retries alternate with polls, which keep this member in its group.
        if first is not None and wait_s <= 0 and self._has_polled:
            self._has_polled = False
            self._deliver(first)
            return
        message, self._has_polled = self.consumer.poll(max(0, wait_s)), True
        if message is None:
            return
        error, is_source = message.error(), message.topic() == self._spec.topic
        is_paused = (message.topic(), message.partition()) in self._waiting
        if is_source and self._losses.has_passed(message) and self._check_source():
            return
        if error is None:
            assert not is_paused, "a paused partition yields no record"
            self._deliver(_Pending(_position(message, 1), _event(message), not is_source))
        elif error.code() != KafkaError._PARTITION_EOF:
            self._warn(error)
        elif is_source and not is_paused:
            self._deliver(_Pending(_position(message, 0), None, is_counted=False))

    def close(self) -> None:
        """Commits and leaves the group. Without a gateway, the Kafka client would wait for ever."""
        closing = Thread(target=self.consumer.close, name="holdfast-close", daemon=True)
        closing.start()
        closing.join(_CLOSE_S)

    def _check_source(self) -> bool:
        """Starts over, and returns True, if the topic was created again.

        The consumer would keep its positions in the former one.
        """
        self._check_source_at_s = monotonic() + _CLUSTER_RETRY_S
        former = self._source_id
        with contextlib.suppress(HoldfastError):
            self._source_id = self._cluster.streams.describe(self._spec.topic).id
        if former in (0, self._source_id):
            return False
        _LOG.warning("the function's topic was created again", function=self._spec.name)
        self.close()
        self._waiting.clear()
        with contextlib.suppress(HoldfastError):
            self._losses.delete_stale_offsets()
        self._join()
        return True

    def _deliver(self, pending: _Pending) -> None:
        wait_s = self._count_losses(pending)
        if wait_s is None and pending.record is not None:
            wait_s = self._attempt(pending, pending.record)
        partition = pending.next_offset
        key = (partition.topic, partition.partition)
        with contextlib.suppress(KafkaException):  # The partition now belongs to another member.
            if wait_s is None:
                if self._waiting.pop(key, None) is not None:
                    self.consumer.resume([partition])
                self.consumer.store_offsets(offsets=[partition])
            else:
                pending.due_s = monotonic() + wait_s
                self._waiting[key] = pending
                self.consumer.pause([partition])

    def _count_losses(self, pending: _Pending) -> float | None:
        """Returns the seconds until the next attempt, or None if the count is known."""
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

    def _attempt(self, pending: _Pending, record: Event) -> float | None:
        """Returns the seconds until the next attempt, or None if the event is done."""
        spec, event = self._spec, parsed_event(record)
        log = _LOG.bind(function=spec.name, id=event.id, path=event.path)
        if event.hops >= spec.max_hops:
            pending.error = (
                f"it reached the hop limit of {spec.max_hops}: functions seem to trigger each "
                "other in a loop"
            )
        elif pending.attempts <= spec.retries + pending.extra_attempts:
            pending.attempts += 1
            pending.error = self._process.call(spec, record, pending.attempts)
            if not pending.error:
                return None
            log.warning("call failed", attempt=pending.attempts, error=pending.error)
            # The next step stores the dead letter, unless the worker is being stopped, which may
            # be why the call failed.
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
            # The call may have failed for the same reason, so the event gets another chance.
            pending.extra_attempts += error.retryable
            return _CLUSTER_RETRY_S
        log.error("stored a dead letter", error=pending.error)
        return None

    def _warn(self, error: KafkaError) -> None:
        """The Kafka client retries by itself, and reports each attempt."""
        if monotonic() > self._quiet_until_s:
            self._quiet_until_s = monotonic() + _WARNING_S
            _LOG.warning("Kafka error", function=self._spec.name, error=error.str())

    def _forget(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        for partition in partitions:
            if partition.topic == self._spec.topic:
                self._losses.forget(partition.partition)
            if self._waiting.pop((partition.topic, partition.partition), None) is not None:
                consumer.resume([partition])


def _position(message: Message, step: int) -> TopicPartition:
    partition, offset = message.partition(), message.offset()
    assert partition is not None and offset is not None, "a record or an end has a position"
    return TopicPartition(str(message.topic()), partition, offset + step)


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
