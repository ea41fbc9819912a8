"""One HTTP request and its response."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from typing import Protocol

_STATUS_LINES = {int(it): f"HTTP/1.1 {int(it)} {it.phrase}\r\n" for it in HTTPStatus}
_WITHOUT_BODY = (204, 304)


class Disconnected(Exception):  # noqa: N818
    """The client has gone, stalled or sent a malformed body. The connection is closed."""


@dataclass(slots=True)
class Response:
    """A status, headers and a body.

    The server adds `Date`, and `Content-Length` for a body of bytes. An iterator may reuse a
    piece's memory once it is asked for the next. Without a `Content-Length`, it is sent in chunks.
    """

    status: int = 200
    headers: dict[str, str] = field(default_factory=dict)
    """Values are encoded as Latin-1, and must not contain line breaks."""
    body: bytes | AsyncIterator[bytes | memoryview] = b""


class Channel(Protocol):
    """What an exchange needs from its connection."""

    peer: str
    is_tls: bool

    def write(self, data: bytes | memoryview) -> None:
        """Queues data for the client. Raises Disconnected."""

    async def send(self, data: bytes | memoryview) -> None:
        """Returns when the data has been sent. Raises Disconnected."""

    async def drain(self) -> None:
        """Returns when the queued data has been sent. Raises Disconnected."""

    async def receive(self) -> None:
        """Returns when more of a request has arrived. Raises Disconnected."""

    def resume(self) -> None:
        """Reads from the socket again, if there is room."""


class Exchange:
    """A request whose line and headers have arrived. Its strings are decoded as Latin-1."""

    def __init__(
        self, channel: Channel, method: str, target: str, headers: dict[str, str], keep_alive: bool
    ) -> None:
        self.method = method
        if not target.startswith("/"):
            # The absolute form, which the AWS Common Runtime sends (RFC 9112, section 3.2.2).
            origin = f"{'https' if channel.is_tls else 'http'}://{headers.get('host')}"
            target = target.removeprefix(origin) if target.startswith(f"{origin}/") else target
        self.path, _, self.query = target.partition("?")
        """The path and the query are as the client sent them, still percent-encoded."""
        self.headers = headers
        """The headers by lower-case name. The values of a repeated header are joined by commas."""
        self.peer = channel.peer
        self.host = channel.peer.rpartition(":")[0]
        """The client's IP address."""
        self.is_tls = channel.is_tls
        self.status = 0
        """The status of the response, or 0 until the response has begun."""
        self.received_bytes = 0
        self.sent_bytes = 0
        self.keep_alive = keep_alive
        self.is_complete = False
        self.buffered_bytes = 0
        self._pieces: list[bytes] = []
        self._channel = channel
        self._awaits_continue = headers.get("expect", "").lower() == "100-continue"

    def add(self, piece: bytes) -> None:
        self._pieces.append(piece)
        self.buffered_bytes += len(piece)

    async def read(self) -> list[bytes]:
        """Returns the next pieces of the body, or none at its end. Raises Disconnected.

        A client that sent `Expect: 100-continue` is asked for the body only now.
        """
        if self._awaits_continue:
            self._awaits_continue = False
            self._channel.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        while not self._pieces and not self.is_complete:
            await self._channel.receive()
        pieces, self._pieces = self._pieces, []
        self.received_bytes += self.buffered_bytes
        self.buffered_bytes = 0
        self._channel.resume()
        return pieces

    async def read_all(self, bytes_max: int) -> bytes | None:
        """Returns the body, or None if it is longer than `bytes_max`. Raises Disconnected."""
        body = bytearray()
        while pieces := await self.read():
            if self.received_bytes > bytes_max:
                return None
            body += b"".join(pieces)
        return bytes(body)

    async def respond(self, response: Response) -> None:
        """Sends the response; for HEAD, without its body. Raises Disconnected.

        If the body's iterator raises, the connection is closed, so the client sees a failure.
        """
        assert not self.status, "a request has one response"
        headers, body = response.headers, response.body
        has_length = "Content-Length" in headers or response.status in _WITHOUT_BODY
        if isinstance(body, bytes):
            framing = "" if has_length else f"Content-Length: {len(body)}\r\n"
        else:
            framing = "" if has_length else "Transfer-Encoding: chunked\r\n"
        head = self._head(response, framing)
        self.status = response.status
        if self.method == "HEAD":
            self._channel.write(head)
        elif isinstance(body, bytes):
            self._channel.write(head + body)
            self.sent_bytes = len(body)
        else:
            self._channel.write(head)
            await self._stream(body, is_chunked=not has_length)
        await self._channel.drain()

    def _head(self, response: Response, framing: str) -> bytes:
        fields = "".join([f"{name}: {value}\r\n" for name, value in response.headers.items()])
        if not fields.count("\n") == fields.count("\r") == len(response.headers):
            raise ValueError("a response header contains a line break")
        # Close if the body is unread, because its rest would be parsed as the next request.
        self.keep_alive = self.keep_alive and self.is_complete and not self._awaits_continue
        ending = "\r\n" if self.keep_alive else "Connection: close\r\n\r\n"
        date = _date_line(int(time.time()))
        return f"{_STATUS_LINES[response.status]}{date}{fields}{framing}{ending}".encode("latin-1")

    async def _stream(self, body: AsyncIterator[bytes | memoryview], is_chunked: bool) -> None:
        async for piece in body:
            if not piece:
                continue
            await self._channel.send(
                b"%x\r\n%b\r\n" % (len(piece), bytes(piece)) if is_chunked else piece
            )
            self.sent_bytes += len(piece)
        if is_chunked:
            self._channel.write(b"0\r\n\r\n")


@lru_cache(maxsize=1)
def _date_line(now_s: int) -> str:
    return f"Date: {formatdate(now_s, usegmt=True)}\r\n"
