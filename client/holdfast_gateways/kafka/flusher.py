"""Gathers the record batches of a caller's Produce requests into flushes."""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import closing
from dataclasses import dataclass
from typing import Any

from holdfast import Appended
from holdfast.errors import HoldfastError
from holdfast_gateways.kafka.backend import Backend, Caller

Item = tuple[str, int, memoryview]
Outcomes = list[Appended | HoldfastError]
_FLUSHES_MAX = 3
"""In flight. Their bytes are written in parallel, and they are committed in order."""
_EAGER_BYTES = 1 << 20
"""With this much waiting, a flush starts although another is in flight."""
_FLUSH_BYTES = 8 << 20
_FLUSH_ITEMS = 512


@dataclass(slots=True)
class _Request:
    items: list[Item]
    size: int
    future: asyncio.Future[Outcomes]


class Flusher:
    """Has no timer: requests gather while the flush before them is in flight."""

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
