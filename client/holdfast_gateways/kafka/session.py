"""What the handlers of requests work with: the gateway's parts, and one connection's state."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakValueDictionary

from kio.schema.errors import ErrorCode

from holdfast import Cluster
from holdfast.errors import Busy, DeadlineExceeded, HoldfastError
from holdfast_gateways.kafka.backend import Backend, Caller, Result
from holdfast_gateways.kafka.codec import Response
from holdfast_gateways.kafka.coordinator import Coordinator
from holdfast_gateways.kafka.errors import FAILURES, KafkaError, error_fields
from holdfast_gateways.kafka.fetcher import Fetcher
from holdfast_gateways.kafka.flusher import Flusher
from holdfast_gateways.kafka.group import Scope
from holdfast_gateways.kafka.peers import Peers
from holdfast_gateways.runtime.budget import Budget, Reservation
from holdfast_gateways.runtime.metrics import GatewayMetrics, is_fault
from holdfast_gateways.runtime.refusals import RefusalReporter

_THROTTLE_MS = 250
_ITEMS_S_MAX = 20.0
_RECHECK_S = 5.0
"""How long a member's heartbeats can outlive its key."""


@dataclass(frozen=True, slots=True)
class Broker:
    """The parts that all connections share."""

    backend: Backend
    peers: Peers
    coordinator: Coordinator
    metrics: GatewayMetrics
    refusals: RefusalReporter
    requests: Budget
    responses: Budget
    flushers: WeakValueDictionary[Caller, Flusher] = field(default_factory=WeakValueDictionary)


class Session:
    """One connection. Until `log_in`, it has no tenant."""

    def __init__(self, broker: Broker, host: str) -> None:
        self.broker = broker
        self.caller = Caller("", host)
        self.flusher: Flusher
        self.fetcher: Fetcher
        self.has_mechanism = False
        self.is_ending = False
        """Whether the connection is closed after the next response."""
        self.scope: Scope = ()
        """Known once a group has been checked."""
        self._checked_group = ("", 0.0)

    def log_in(self, caller: Caller) -> None:
        """Makes later calls with the caller's key."""
        self.caller = caller
        self.fetcher = Fetcher(self.broker.backend, caller, self.broker.responses)
        self.flusher = self.broker.flushers.setdefault(caller, Flusher(self.broker.backend, caller))

    async def check_group(self, name: str) -> Scope:
        """Returns the topics that the key may read. Raises if it may not use the group."""
        if name != self._checked_group[0] or time.monotonic() > self._checked_group[1]:
            backend = self.broker.backend
            self.scope = await backend.call(self.caller, lambda it: it.streams.check_group(name))
            self._checked_group = (name, time.monotonic() + _RECHECK_S)
        return self.scope


class Call:
    """One request in progress. `retriable` is its API's code for a passing failure."""

    def __init__(
        self, session: Session, version: int, client_id: str, retriable: ErrorCode
    ) -> None:
        self.session = session
        self.broker = session.broker
        self.tenant = session.caller.tenant
        self.version = version
        self.client_id = client_id
        self.memory = Reservation(self.broker.responses, self.tenant)
        """For the response."""
        self.code = ErrorCode.none
        """The first error in the response."""
        self.throttle_ms = 0
        self.is_fault = False
        self._retriable = retriable

    async def run(self, action: Callable[[Cluster], Result]) -> Result:
        """Calls the cluster with the caller's key."""
        return await self.broker.backend.call(self.session.caller, action)

    async def attempt_each(
        self, action: Callable[..., Response | None], items: Sequence[Sequence[Any]]
    ) -> list[Response]:
        """Calls `action(cluster, *item)` for each item, and returns its fields or its error's.

        Items that there is no time for fail with a passing error.
        """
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
        """Returns the fields that report an error. Raises one that no response can report."""
        if not isinstance(error, KafkaError | HoldfastError):
            raise error
        fields = error_fields(error, self._retriable)
        self.code = self.code or fields["error_code"]
        self.is_fault |= isinstance(error, HoldfastError) and is_fault(error)
        if isinstance(error, Busy):
            self.throttle_ms = _THROTTLE_MS
        return fields
