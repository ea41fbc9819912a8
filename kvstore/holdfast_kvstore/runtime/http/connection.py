"""The HTTP server, whose connections parse their requests and handle them one after another."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import cast

import httptools
import structlog

from holdfast_kvstore.runtime.http.bulk import BULK_BYTES_MIN, send_while_ready
from holdfast_kvstore.runtime.http.exchange import Disconnected, Exchange, Response
from holdfast_kvstore.runtime.sockets import ConnectionLimits, Endpoint, SocketServer

Handler = Callable[[Exchange], Awaitable[None]]
HEAD_BYTES_MAX = 64 << 10
_BUFFERED_BYTES_MAX = 1 << 20
"""The limit on the buffered bytes of a request body that its handler has not read yet."""
_UNASKED_BYTES_MAX = 64 << 10
"""The smaller buffer limit that applies until the handler starts to read the body. Before that, the
sender might not be authenticated."""
_PIPELINED_MAX = 64
_LOG = structlog.get_logger("server")
HttpLimits = ConnectionLimits


class _RefusedError(Exception):
    """Ends the parsing of a connection from within a callback of the parser."""


class Connection(asyncio.Protocol):
    """Implements `Channel`. The methods `on_*` are the parser's callbacks.

    While it waits for the client, `deadline_s` is set, and the server calls `check_deadline`.
    """

    def __init__(self, handler: Handler, stall_s: float, peer: str, is_tls: bool) -> None:
        self.peer = peer
        self.is_tls = is_tls
        self.deadline_s = monotonic() + stall_s
        self.is_idle = True
        self._handler = handler
        self._stall_s = stall_s
        self._loop = asyncio.get_running_loop()
        self._parser: httptools.HttpRequestParser | None = httptools.HttpRequestParser(self)
        """The request parser, or None once further input is discarded."""
        self._transport: asyncio.Transport
        self._exchanges: deque[Exchange] = deque()
        """The request being handled, followed by pipelined ones. The parser fills the last."""
        self._waiter: asyncio.Future[None] | None = None
        self._refusal: Response | None = None
        self._target = b""
        self._headers: dict[str, str] = {}
        self._head_bytes = 0
        self._held_bytes = 0
        """The bytes received since the parser last made progress, which it may be buffering."""
        self._body_bytes_left = 0
        """The bytes of the body that have yet to arrive. Without a Content-Length, 0 or less."""
        self._is_parser_behind = False
        """Whether body bytes have bypassed the parser. A new parser must read the next request."""
        self._unsent_bytes = 0
        self._is_paused = self._is_congested = self._is_closed = self._is_stopping = False

    async def serve(self) -> None:
        try:
            while (exchange := await self._next_exchange()) is not None:
                await self._handle(exchange)
                if not exchange.keep_alive or self._is_stopping:
                    break
                self._exchanges.popleft()
                self.resume()
            await self._finish()
        except Disconnected:
            pass
        finally:
            self.abort()

    async def _next_exchange(self) -> Exchange | None:
        # The deadline covers the whole request head, so a client cannot extend it byte by byte.
        self.is_idle, self.deadline_s = True, monotonic() + self._stall_s
        while not self._exchanges and self._parser is not None:
            await self._wait()
        self.is_idle, self.deadline_s = False, math.inf
        if self._exchanges:
            return self._exchanges[0]
        if self._refusal is not None:
            await Exchange(self, "GET", "", {}, keep_alive=False).respond(self._refusal)
        return None

    async def _handle(self, exchange: Exchange) -> None:
        try:
            await self._handler(exchange)
            assert exchange.status, "a handler responds"
        except Disconnected:
            raise
        except Exception:
            _LOG.exception("request failed", peer=self.peer)
            if exchange.status:
                raise Disconnected from None
            await exchange.respond(_plain(500, "internal error: see the server's log"))

    async def _finish(self) -> None:
        """Closes gracefully. It first reads and discards the rest of an unfinished request, because
        closing with unread input resets the connection, and the client could lose the response."""
        is_sending = not (self._exchanges and self._exchanges[-1].is_complete)
        self._parser = None
        self._exchanges.clear()
        self.resume()
        self.is_idle, self.deadline_s = is_sending, monotonic() + self._stall_s
        if not is_sending or self._transport.is_closing():
            self._transport.close()
        elif self._transport.can_write_eof():
            self._transport.write_eof()
        while True:
            await self._wait()

    # ------------------------------------------------------------------------ for the server

    def check_deadline(self, now_s: float) -> None:
        if self._is_closed:
            return
        unsent_bytes = self._transport.get_write_buffer_size()
        if unsent_bytes < self._unsent_bytes:
            self.deadline_s = max(self.deadline_s, now_s + self._stall_s)
        self._unsent_bytes = unsent_bytes
        if now_s > self.deadline_s:
            self.abort()

    def stop(self) -> None:
        self._is_stopping = True
        if self.is_idle:
            self.abort()
        elif self._exchanges:
            self._exchanges[0].keep_alive = False

    def abort(self) -> None:
        if not self._is_closed:
            self._transport.abort()
            self.connection_lost(None)

    # ------------------------------------------------------------------------ for exchanges

    def write(self, data: bytes | memoryview) -> None:
        if self._is_closed or self._transport.is_closing():
            raise Disconnected
        self._transport.write(data)

    async def send(self, data: bytes | memoryview) -> None:
        transport = self._transport
        is_bulk = len(data) >= BULK_BYTES_MIN and not self.is_tls
        if is_bulk and not transport.is_closing() and not transport.get_write_buffer_size():
            descriptor, data = transport.get_extra_info("socket").fileno(), memoryview(data)
            data = data[await send_while_ready(descriptor, data) :]
        self.write(data)
        await self.drain()

    async def drain(self) -> None:
        if self._is_congested:
            await self._wait_until_sent()

    async def _wait_until_sent(self) -> None:
        self.deadline_s = monotonic() + self._stall_s
        while self._is_congested:
            await self._wait()
        self.deadline_s = math.inf

    async def receive(self) -> None:
        if self._parser is None:
            if self._refusal is not None and not self._exchanges[0].status:
                await self._exchanges[0].respond(self._refusal)
            await self._finish()
        self.deadline_s = monotonic() + self._stall_s
        await self._wait()
        self.deadline_s = math.inf

    def resume(self) -> None:
        if self._is_paused and not self._transport.is_closing() and not self._is_full():
            self._is_paused = False
            self._transport.resume_reading()

    def _is_full(self) -> bool:
        if len(self._exchanges) != 1:
            return bool(self._exchanges)
        (only,) = self._exchanges
        return only.buffered_bytes > (
            _BUFFERED_BYTES_MAX if only.received_bytes else _UNASKED_BYTES_MAX
        )

    async def _wait(self) -> None:
        self._waiter = self._loop.create_future()
        if self._is_closed:
            self._wake()
        await self._waiter
        if self._is_closed:
            raise Disconnected

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    # ------------------------------------------------------------------------ for the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        # The write buffer can refer to the caller's memory, so `drain` must wait until it is empty.
        # TLS does not need this, because it copies the data.
        if not self.is_tls:
            self._transport.set_write_buffer_limits(0)

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_closed, self._parser = True, None
        self._wake()

    def eof_received(self) -> bool:
        """Keeps the connection half open if a complete request still awaits its response."""
        self._parser = None
        if self.is_tls or not (self._exchanges and self._exchanges[-1].is_complete):
            return False
        self._exchanges[-1].keep_alive = False
        return True

    def pause_writing(self) -> None:
        self._is_congested = True

    def resume_writing(self) -> None:
        self._is_congested = False
        self._wake()

    def data_received(self, data: bytes) -> None:
        if self._parser is None:
            return
        if len(data) < self._body_bytes_left:  # Body bytes bypass the parser, saving a copy.
            self._is_parser_behind = True
            self.on_body(data)
        else:
            self._parse(self._parser, data)
        if not self._is_paused and self._is_full():
            self._is_paused = True
            self._transport.pause_reading()
        self._wake()

    def _parse(self, parser: httptools.HttpRequestParser, data: bytes) -> None:
        if self._is_parser_behind:
            end, self._is_parser_behind = self._body_bytes_left, False
            self.on_body(data[:end])
            self.on_message_complete()
            self._parser = parser = httptools.HttpRequestParser(self)
            data = data[end:]
        self._held_bytes += len(data)
        try:
            parser.feed_data(data)
            if self._held_bytes > HEAD_BYTES_MAX:
                self._refuse_large_head()
        except httptools.HttpParserUpgrade:  # The request is served as HTTP/1.1.
            self._parser, self._exchanges[-1].keep_alive = None, False
        except (httptools.HttpParserError, _RefusedError) as error:
            self._parser = None
            self._refusal = self._refusal or _plain(400, f"malformed HTTP request: {error}")

    # ------------------------------------------------------------------------ for the parser

    def on_url(self, piece: bytes) -> None:
        self._target += piece
        self._head_bytes += len(piece)

    def on_header(self, name: bytes, value: bytes) -> None:
        self._head_bytes += len(name) + len(value) + 4
        if self._head_bytes > HEAD_BYTES_MAX:
            self._refuse_large_head()
        key, text = name.decode("latin-1").lower(), value.decode("latin-1").rstrip(" \t")
        if key in self._headers:
            if key == "host":
                self._refuse(400, "the request has more than one Host header")
            text = f"{self._headers[key]},{text}"
        self._headers[key] = text

    def on_headers_complete(self) -> None:
        parser, headers = self._parser, self._headers
        assert parser is not None, "the parser is running"
        coding = headers.get("transfer-encoding")
        if coding is not None and coding.lower() != "chunked":
            self._refuse(501, "the only supported Transfer-Encoding is chunked")
        self._body_bytes_left = int(headers.get("content-length", 0))
        # Refuse an Upgrade request that has a body, because the parser would skip the body.
        if parser.should_upgrade() and (coding or self._body_bytes_left):
            self._refuse(400, "a request with a body cannot have an Upgrade header")
        if len(self._exchanges) >= _PIPELINED_MAX:
            self._refuse(429, f"more than {_PIPELINED_MAX} requests are pipelined")
        keep_alive = parser.should_keep_alive() and parser.get_http_version() == "1.1"
        method, target = parser.get_method().decode(), self._target.decode("latin-1")
        self._exchanges.append(Exchange(self, method, target, headers, keep_alive))
        self._target, self._headers, self._held_bytes = b"", {}, 0

    def on_body(self, piece: bytes) -> None:
        self._held_bytes = 0
        self._body_bytes_left -= len(piece)
        self._exchanges[-1].add(piece)

    def on_message_complete(self) -> None:
        self._exchanges[-1].is_complete = True
        self._headers, self._head_bytes, self._held_bytes = {}, 0, 0  # Trailers are dropped.

    def _refuse_large_head(self) -> None:
        self._refuse(431, f"the request's line and headers exceed {HEAD_BYTES_MAX} bytes")

    def _refuse(self, status: int, reason: str) -> None:
        self._refusal = _plain(status, reason)
        raise _RefusedError


def _plain(status: int, text: str) -> Response:
    return Response(status, {"Content-Type": "text/plain; charset=utf-8"}, f"{text}\n".encode())


class HttpServer(SocketServer):
    """Calls `handler` for each request. Raises ConfigInvalid for the listener's TLS files.

    The handler runs on the server's event loop, so it must not block. It must call `respond` once.
    """

    def __init__(self, listener: Endpoint, handler: Handler, limits: HttpLimits | None = None):
        limits = limits or HttpLimits()

        def connect(peer: str) -> Connection:
            return Connection(handler, limits.stall_s, peer, self.is_tls)

        super().__init__(listener, connect, limits, ("http/1.1",))
