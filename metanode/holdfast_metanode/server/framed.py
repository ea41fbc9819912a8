"""Serves the connections that speak the framed protocol."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import AsyncIterator, Coroutine, Generator, Mapping
from contextlib import aclosing
from contextvars import Context
from time import monotonic, thread_time
from typing import Any, cast

from holdfast_kvstore.errors import (
    DeadlineExceeded,
    HoldfastError,
    InvalidArgument,
    Unauthenticated,
    Unavailable,
    Unsupported,
)
from holdfast_kvstore.metadata import frames
from holdfast_kvstore.metadata.frames import FrameError, Kind
from holdfast_metanode.connection import Connection
from holdfast_metanode.services.calls.dispatcher import REQUEST_BYTES_MAX, Dispatcher, Route
from holdfast_metanode.services.calls.write_queue import WRITE, WriteQueue

AUTHENTICATION_S = 20.0
"""The time in which a new connection must make a call with a valid credential."""
_TENANT_FRAME_BYTES_MAX = REQUEST_BYTES_MAX + (64 << 10)
_STRANGER_BYTES_EACH = 32 << 10
_STRANGER_BYTES_MAX = 128 << 20
"""The most bytes that all unauthenticated connections together may buffer, in addition to
`_STRANGER_BYTES_EACH` for each of them."""
_LINGER_S = 2.0
"""A refused caller may go on sending for this long, so that it gets to read the refusal."""
_CALL_S_MAX = 3600.0
_EAGER = ("/holdfast.v1.Namespace/Read", "/holdfast.v1.Membership/Heartbeat")
_STOP_POLL_S = 0.005
_LOAD_WINDOW_S = 1.0
_BUSY_SHARE = 0.9
"""The event loop counts as busy if its CPU share exceeds this for two measurements in a row.
Clients then send their reads to followers."""


class FramedServer:
    """The state that all framed connections of one member share."""

    def __init__(
        self, routes: Mapping[str, Route], dispatcher: Dispatcher, writes: WriteQueue
    ) -> None:
        self.writes = writes
        self.routes = routes
        self.dispatcher = dispatcher
        self.connections: set[FramedConnection] = set()
        self.stranger_bytes = 0
        self.reply_kind = Kind.REPLY
        self._loop = asyncio.get_running_loop()
        self._replies: list[tuple[asyncio.Transport, bytes]] = []

    def reply(self, transport: asyncio.Transport, data: bytes) -> None:
        """Queues a reply, to be sent with the others at the end of this turn of the loop. Sending
        it at once would wake a caller on this machine, which would compete with the remaining calls
        for the CPU."""
        if not self._replies:
            self._loop.call_soon(self._send_replies)
        self._replies.append((transport, data))

    def _send_replies(self) -> None:
        replies, self._replies = self._replies, []
        for transport, data in replies:
            if not transport.is_closing():
                transport.write(data)

    async def run(self) -> None:
        """Closes overdue connections and measures the loop's load, until it is cancelled."""
        began_s, used_s, was_busy = monotonic(), thread_time(), False
        while True:
            await asyncio.sleep(_LOAD_WINDOW_S)
            is_busy = thread_time() - used_s > _BUSY_SHARE * (monotonic() - began_s)
            self.reply_kind = Kind.BUSY_REPLY if is_busy and was_busy else Kind.REPLY
            began_s, used_s, was_busy = monotonic(), thread_time(), is_busy
            for overdue in [it for it in self.connections if it.close_at_s < began_s]:
                overdue.abort()

    async def stop(self, grace_s: float) -> None:
        """Lets unary calls end within `grace_s`, and closes every connection."""
        end_s = monotonic() + grace_s
        while not self.writes.is_idle and monotonic() < end_s:  # noqa: ASYNC110
            await asyncio.sleep(_STOP_POLL_S)
        if calls := [it.task for it in self.connections if it.task and not it.is_streaming]:
            await asyncio.wait(calls, timeout=max(0, end_s - monotonic()))
        self._send_replies()
        tasks = [it.task for it in self.connections if it.task]
        for connection in list(self.connections):
            connection.abort()
        await asyncio.gather(*tasks, return_exceptions=True)


class FramedConnection(asyncio.Protocol):
    """A framed connection, from after its preface. It runs one call at a time."""

    _transport: asyncio.Transport

    def __init__(self, server: FramedServer, peer: str) -> None:
        self._server = server
        self._loop = asyncio.get_running_loop()
        self.context = Connection(peer, {}, is_framed=True)
        self._parser = frames.FrameParser()
        self._stranger_until_s = monotonic() + AUTHENTICATION_S
        self._stranger_bytes = 0
        self._writable: asyncio.Future[None] | None = None
        self._requests: deque[bytes] | None = None
        """The queued requests of a call that receives a stream, which its task drains."""
        self._arrived: asyncio.Future[None] | None = None
        self._is_refused = self._has_queued_write = False
        self._until_s = math.inf
        self.task: asyncio.Task[None] | None = None
        self.is_streaming = False
        self.lost = self._loop.create_future()

    @property
    def close_at_s(self) -> float:
        """The time at which the connection will be closed, unless a call extends it."""
        if self.context.is_authenticated:
            return self._until_s
        return min(self._until_s, self._stranger_until_s)

    @property
    def is_closed(self) -> bool:
        """Whether the connection is closing or refused, so its call gets no response."""
        return self._is_refused or self._transport.is_closing()

    def abort(self) -> None:
        self._transport.abort()
        self._cancel()

    # ------------------------------------------------------------------------ asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._server.connections.add(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._server.connections.discard(self)
        self._discard_input()
        self._cancel()
        if not self.lost.done():
            self.lost.set_result(None)

    def pause_writing(self) -> None:
        self._writable = self._loop.create_future()

    def resume_writing(self) -> None:
        writable, self._writable = self._writable, None
        if writable is not None and not writable.done():
            writable.set_result(None)

    def data_received(self, data: bytes) -> None:
        if self._is_refused:
            return
        try:
            self._parser.feed(data)
            while self._parser.buffered_bytes and (taken := self._parser.take()) is not None:
                self._take(*taken)
            if self._stranger_bytes or not self.context.is_authenticated:
                self._count_stranger_bytes()
        except (FrameError, HoldfastError) as error:
            self._cancel()
            self._refuse(error if isinstance(error, HoldfastError) else InvalidArgument(str(error)))

    # ------------------------------------------------------------------------ frames

    def _take(self, kind: Kind, body: bytes) -> None:
        if self.context.on_request is not None and kind is Kind.RAFT:
            self.context.on_request(body)
        elif self._requests is not None and kind is Kind.RAFT:
            self._requests.append(body)
            if self._arrived is not None and not self._arrived.done():
                self._arrived.set_result(None)
        elif self.task is not None or self._has_queued_write or self._writable is not None:
            raise FrameError("a frame has arrived before the last response was read")
        elif kind is Kind.CALL:
            self._start(*frames.parse_call(body))
        elif kind is Kind.HEADERS:
            self.context.headers = frames.parse_headers(body)
        else:
            raise FrameError(f"a client must not send a frame of type {kind.name} here")

    def _count_stranger_bytes(self) -> None:
        held = 0 if self.context.is_authenticated else self._parser.buffered_bytes
        held = max(0, held - _STRANGER_BYTES_EACH)
        self._server.stranger_bytes += held - self._stranger_bytes
        self._stranger_bytes = held
        if held and self._server.stranger_bytes > _STRANGER_BYTES_MAX:
            raise Unavailable("too many new connections are sending large requests: try again")

    def _cancel(self) -> None:
        if self.task is not None:
            self.task.cancel()

    def _discard_input(self) -> None:
        self._is_refused, self._parser = True, frames.FrameParser()
        self._count_stranger_bytes()

    def _refuse(self, error: HoldfastError) -> None:
        self._discard_input()
        self._write(frames.error_frame(error))
        self._until_s = monotonic() + _LINGER_S

    def _write(self, data: bytes) -> None:
        if not self._transport.is_closing():
            self._transport.write(data)

    # ------------------------------------------------------------------------ calls

    def _start(self, method: str, body: bytes, timeout_s: float) -> None:
        if (route := self._server.routes.get(method)) is None:
            raise Unsupported(f"this metadata member does not have the method {method!r}")
        self.context.deadline_s = self._until_s = monotonic() + min(timeout_s, _CALL_S_MAX)
        if method == WRITE and self.context.has_tenant_key:
            self._has_queued_write = True
            self._server.writes.add(self, body)
        else:
            self.dispatch(route, body)

    def respond(self, reply: bytes | HoldfastError) -> None:
        """Sends the response to a call that went through the write queue."""
        self._has_queued_write = False
        if self.is_closed:
            return
        if isinstance(reply, Unauthenticated):
            self._refuse(reply)
            return
        if isinstance(reply, HoldfastError):
            self._transport.write(frames.error_frame(reply))
        else:
            self._transport.write(frames.frame(self._server.reply_kind, reply))
        self._until_s = monotonic() + frames.IDLE_S_MAX

    def dispatch(self, route: Route, body: bytes) -> None:
        self._has_queued_write = False
        self.is_streaming = route.sends_stream or route.receives_stream
        if route.receives_stream:
            self._requests, self._until_s = deque(), math.inf  # TCP detects a dead peer.
        call = self._run(route, body)
        self.task = start_eagerly(call) if route.path in _EAGER else self._loop.create_task(call)

    async def _run(self, route: Route, body: bytes) -> None:
        dispatcher, context = self._server.dispatcher, self.context
        try:
            if route.sends_stream:
                reply = await self._stream(route, body)
            elif self._requests is not None:
                reply = await dispatcher.receive(route, self._received(self._requests), context)
            else:
                reply = await dispatcher.call(route, body, context)
            data = frames.frame(self._server.reply_kind, reply)
        except HoldfastError as error:
            if isinstance(error, Unauthenticated) or route.receives_stream:
                self._refuse(error)
                return
            data = frames.error_frame(error)
        finally:
            self.task = None
        if context.has_tenant_key:
            self._parser.body_bytes_max = _TENANT_FRAME_BYTES_MAX
        self._server.reply(self._transport, data)
        self._until_s = monotonic() + frames.IDLE_S_MAX

    async def _stream(self, route: Route, body: bytes) -> bytes:
        """Sends a stream's items. At the deadline it raises DeadlineExceeded, which ends the call
        but keeps the connection usable."""
        items = self._server.dispatcher.stream(route, body, self.context)
        self._until_s += _LINGER_S
        try:
            async with asyncio.timeout(self.context.deadline_s - monotonic()), aclosing(items):
                async for item in items:
                    self._write(frames.frame(Kind.ITEM, item))
                    if self._writable is not None:
                        await self._writable
        except TimeoutError:
            raise DeadlineExceeded("the stream has reached its deadline") from None
        return b""

    async def _received(self, requests: deque[bytes]) -> AsyncIterator[bytes]:
        while True:
            while requests:
                yield requests.popleft()
            self._arrived = self._loop.create_future()
            await self._arrived


def start_eagerly(coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None] | None:
    """Runs `coroutine` in a new context until it first waits, and then returns a task for the rest.

    Returns None if it ends without waiting. Most reads do, and a task would add a fifth to their
    cost. Python 3.12 has this built in. Until its first wait the coroutine has no current task, so
    it cannot use `asyncio.timeout`.
    """
    context = Context()
    try:
        awaited = context.run(coroutine.send, None)
    except StopIteration:
        return None
    return asyncio.get_running_loop().create_task(_Started(coroutine, awaited), context=context)


class _Started(Coroutine[Any, Any, None]):
    """Wraps a started coroutine: it first yields the pending future, and then delegates."""

    def __init__(self, coroutine: Coroutine[Any, Any, None], awaited: Any) -> None:
        self._coroutine = coroutine
        self._awaited = [awaited]

    def send(self, value: Any) -> Any:
        return self._awaited.pop() if self._awaited else self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        if self._awaited and (future := self._awaited.pop()) is not None:
            future.cancel()  # The task was cancelled before it received the future.
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    def __await__(self) -> Generator[Any, None, None]:
        raise TypeError("only its task runs it")
