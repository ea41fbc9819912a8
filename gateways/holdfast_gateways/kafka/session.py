"""The state that request handlers use: the gateway's shared parts, a connection, and a call."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakValueDictionary

from kio.schema.errors import ErrorCode

from holdfast import Appended, Cluster
from holdfast.errors import Busy, DeadlineExceeded, HoldfastError
from holdfast_gateways.kafka.backend import Backend, Caller, Result
from holdfast_gateways.kafka.batch_order import BatchOrder
from holdfast_gateways.kafka.codec import Response
from holdfast_gateways.kafka.coordinator import Coordinator
from holdfast_gateways.kafka.errors import FAILURES, KafkaError, error_fields
from holdfast_gateways.kafka.fetcher import Fetcher
from holdfast_gateways.kafka.group import Scope
from holdfast_gateways.kafka.peers import Peers
from holdfast_gateways.kafka.topic_ids import TopicNames
from holdfast_gateways.kafka.watches import Watches
from holdfast_gateways.runtime.call_slots import Budget, Reservation
from holdfast_gateways.runtime.metrics import GatewayMetrics, is_fault
from holdfast_gateways.runtime.refusals import RefusalReporter

Item = tuple[str, int, memoryview]
Outcomes = list[Appended | HoldfastError]
_FLUSHES_MAX = 3
"""The most flushes (appends to the cluster) in flight. They upload in parallel, and commit in
order."""
_EAGER_BYTES = 2 << 20
"""When this many bytes are waiting, a flush starts even though another one is in flight."""
_FLUSH_BYTES = 8 << 20
_FLUSH_ITEMS = 512
_THROTTLE_MS = 250
_ITEMS_S_MAX = 20.0
_RECHECK_S = 3.0
"""How long a key's permission to use a group is cached. A revoked key can therefore send heartbeats
for this long."""


@dataclass(slots=True)
class _Request:
    items: list[Item]
    size: int
    future: asyncio.Future[Outcomes]


class Flusher:
    """Gathers the record batches of a caller's Produce requests into flushes.

    It needs no timer: requests accumulate while the previous flush is in flight.
    """

    def __init__(self, backend: Backend, caller: Caller) -> None:
        self._backend = backend
        self._caller = caller
        self._waiting: deque[_Request] = deque()
        self._waiting_bytes = 0
        self._flushes: deque[asyncio.Task[None]] = deque()

    def append(self, items: list[Item]) -> asyncio.Future[Outcomes]:
        """Returns the future outcomes of batches, which are appended after all earlier ones."""
        loop = asyncio.get_running_loop()
        request = _Request(items, sum(len(item[2]) for item in items), loop.create_future())
        self._waiting.append(request)
        self._waiting_bytes += request.size
        loop.call_soon(self._start)  # Requests that have arrived together share a flush.
        return request.future

    def _start(self) -> None:
        while self._waiting and len(self._flushes) < _FLUSHES_MAX:
            if self._flushes and self._waiting_bytes < _EAGER_BYTES:
                return
            requests, size, count = [], 0, 0
            while self._waiting and size < _FLUSH_BYTES and count < _FLUSH_ITEMS:
                requests.append(request := self._waiting.popleft())
                size, count = size + request.size, count + len(request.items)
            self._waiting_bytes -= size
            previous = self._flushes[-1] if self._flushes else None
            self._flushes.append(asyncio.create_task(self._flush(requests, previous)))

    async def _flush(self, requests: list[_Request], previous: asyncio.Task[None] | None) -> None:
        items = [item for request in requests for item in request.items]
        outcomes: list[Any]
        try:
            outcomes = await self._write(items, previous)
        except Exception as error:
            outcomes = [error] * len(items)
        if previous is not None:
            await previous
        for request in requests:
            count = len(request.items)
            if not request.future.done():
                request.future.set_result(outcomes[:count])
            del outcomes[:count]
        self._flushes.popleft()
        self._start()

    async def _write(self, items: list[Item], previous: asyncio.Task[None] | None) -> Outcomes:
        backend, caller = self._backend, self._caller
        if previous is None:
            return await backend.call(caller, lambda cluster: cluster.streams.append(items))
        staged = await backend.call(caller, lambda cluster: cluster.streams.stage(items))
        with closing(staged):
            await previous
            return await backend.call(caller, lambda cluster: cluster.streams.commit(staged))


@dataclass(frozen=True, slots=True)
class Broker:
    """The parts that all connections share."""

    backend: Backend
    watches: Watches
    peers: Peers
    coordinator: Coordinator
    metrics: GatewayMetrics
    refusals: RefusalReporter
    requests: Budget
    responses: Budget
    flushers: WeakValueDictionary[Caller, Flusher] = field(default_factory=WeakValueDictionary)


class Session:
    """The state of one connection. It has no tenant until `log_in` is called."""

    def __init__(self, broker: Broker, host: str) -> None:
        self.broker = broker
        self.caller = Caller("", host)
        self.batch_order = BatchOrder()
        self.flusher: Flusher
        self.fetcher: Fetcher
        self.topic_names = TopicNames()
        self.converting = asyncio.Lock()
        """Keeps pipelined Produce requests in order while their message sets are converted."""
        self.client_software = ""
        self.has_mechanism = False
        self.awaits_token = False
        """Whether the next frame is a bare SASL token, as after version 0 of SaslHandshake."""
        self.is_ending = False
        self.scope: Scope = ()
        """The topics that the key may read. It is empty until `check_group` has been called."""
        self._checked_group = (("", False), 0.0)

    def log_in(self, caller: Caller) -> None:
        self.caller, broker = caller, self.broker
        self.fetcher = Fetcher(broker.backend, broker.watches, caller, broker.responses)
        self.flusher = broker.flushers.setdefault(caller, Flusher(broker.backend, caller))

    async def check_group(self, name: str, *, as_member: bool) -> Scope:
        """Returns the topics that the key may read. Raises if it may not use the group."""
        if (name, as_member) != self._checked_group[0] or time.monotonic() > self._checked_group[1]:
            backend = self.broker.backend
            self.scope = await backend.call(
                self.caller, lambda it: it.streams.check_group(name, as_member=as_member)
            )
            self._checked_group = ((name, as_member), time.monotonic() + _RECHECK_S)
        return self.scope


class Call:
    """One request in progress. `retriable` is its API's error code for a transient failure."""

    def __init__(
        self, session: Session, version: int, client_id: str, retriable: ErrorCode
    ) -> None:
        self.session = session
        self.broker = session.broker
        self.tenant = session.caller.tenant
        self.version = version
        self.client_id = client_id
        self.memory = Reservation(self.broker.responses, self.tenant)
        self.code = ErrorCode.none
        """The first error in the response."""
        self.refusal: KafkaError | None = None
        """Set if the request is too large. Its strings may be truncated, so no item is tried."""
        self.throttle_ms = 0
        self.is_fault = False
        self._retriable = retriable

    async def run(self, action: Callable[[Cluster], Result]) -> Result:
        return await self.broker.backend.call(self.session.caller, action)

    async def attempt_each(
        self, action: Callable[..., Response | None], items: Sequence[Sequence[Any]]
    ) -> list[Response]:
        """Calls `action(cluster, *item)` for each item. Returns the fields of each result or error.

        The items that remain when the time limit is reached fail with a retriable error.
        """
        if self.refusal is not None:
            return [self.failed(self.refusal) for _ in items]
        ends_s = time.monotonic() + _ITEMS_S_MAX

        def attempt(cluster: Cluster, item: Sequence[Any]) -> Response | Exception:
            try:
                if time.monotonic() > ends_s:
                    raise DeadlineExceeded("the request has too many items for one attempt")
                return action(cluster, *item) or {}
            except FAILURES as error:
                return error

        outcomes: list[Response | Exception] = []
        try:
            if items:
                outcomes = await self.run(lambda it: [attempt(it, item) for item in items])
        except HoldfastError as error:
            outcomes = [error] * len(items)
        return [self.failed(it) if isinstance(it, Exception) else it for it in outcomes]

    def failed(self, error: Exception) -> dict[str, Any]:
        """Returns the response fields for an error. Re-raises an error that has no Kafka code."""
        if not isinstance(error, KafkaError | HoldfastError):
            raise error
        fields = error_fields(error, self._retriable)
        self.code = self.code or fields["error_code"]
        self.is_fault |= isinstance(error, HoldfastError) and is_fault(error)
        if isinstance(error, Busy):
            self.throttle_ms = _THROTTLE_MS
        return fields
