"""Makes the blocking calls to the cluster on worker threads, and gathers small ones in batches."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeVar, TypeVarTuple

from holdfast import Volume
from holdfast.errors import HoldfastError, NotFound
from holdfast_gateways.runtime.client_cache import ClientCache
from holdfast_kvstore.reasons import Reason

Result = TypeVar("Result")
Arguments = TypeVarTuple("Arguments")
_BATCHES_IN_FLIGHT_MAX = 2
"""Of one group. With few in flight, requests gather, and each batch carries many of them."""
_SECOND_BATCH_AFTER_S = 0.05
"""A second batch only keeps a slow one from holding up the group."""
_BATCH_ITEMS_MAX = 128


class Group(NamedTuple):
    """What requests must have in common to share a batch."""

    function: Callable[[Volume, list[Any]], list[Any]]
    """Returns the result or the error of each item."""
    token: str
    bucket: str
    host: str
    """The callers' address, so that a batch is attributed correctly."""
    hops: int
    """Likewise: a batch runs in the context of its first request."""


@dataclass(slots=True)
class _Queue:
    waiting: list[tuple[Any, asyncio.Future[Any]]] = field(default_factory=list)
    senders: set[asyncio.Task[None]] = field(default_factory=set)
    in_flight: int = 0


class Backend:
    """Used from one event loop."""

    def __init__(self, clients: ClientCache, threads: int) -> None:
        self.clients = clients
        self._threads = ThreadPoolExecutor(threads, "gateway-call")
        self._queues: dict[Group, _Queue] = {}

    def start(
        self, function: Callable[[*Arguments], Result], *arguments: *Arguments
    ) -> asyncio.Future[Result]:
        """Starts a blocking call."""
        context = contextvars.copy_context()
        return asyncio.get_running_loop().run_in_executor(
            self._threads, lambda: context.run(function, *arguments)
        )

    def gather(self, group: Group, item: Any) -> asyncio.Future[Any]:
        """Adds an item to the group's next batch, and returns the future of its result."""
        future = asyncio.get_running_loop().create_future()
        if (queue := self._queues.get(group)) is None:
            queue = self._queues[group] = _Queue()
        queue.waiting.append((item, future))
        if len(queue.waiting) == 1 and len(queue.senders) < _BATCHES_IN_FLIGHT_MAX:
            queue.senders.add(asyncio.create_task(self._send_waiting(group, queue)))
        return future

    def close(self) -> None:
        """Closes the clients, and waits for the calls in progress, each of which has a deadline."""
        self.clients.close()
        self._threads.shutdown()

    async def _send_waiting(self, group: Group, queue: _Queue) -> None:
        while queue.waiting:
            if queue.in_flight:
                await asyncio.sleep(_SECOND_BATCH_AFTER_S)
            if not (batch := queue.waiting[:_BATCH_ITEMS_MAX]):
                break
            del queue.waiting[:_BATCH_ITEMS_MAX]
            queue.in_flight += 1
            try:
                outcomes = await self.start(self._send, group, [item for item, _ in batch])
            except Exception as error:
                outcomes = [error] * len(batch)
            queue.in_flight -= 1
            for (_, future), outcome in zip(batch, outcomes, strict=True):
                if not future.done():
                    is_error = isinstance(outcome, Exception)
                    future.set_exception(outcome) if is_error else future.set_result(outcome)
        queue.senders.discard(asyncio.current_task())
        if not queue.senders:
            del self._queues[group]

    def _send(self, group: Group, items: list[Any]) -> list[Any]:
        def send(volume: Volume) -> list[Any]:
            outcomes = group.function(volume, items)
            if all(map(_is_volume_gone, outcomes)):
                raise outcomes[0]  # The handle is opened again.
            return outcomes

        with self.clients.lease("", group.token) as client:
            return client.volumes.run(group.bucket, send)


def _is_volume_gone(outcome: HoldfastError | object) -> bool:
    return isinstance(outcome, NotFound) and outcome.reason is Reason.VOLUME_GONE
