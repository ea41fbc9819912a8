"""An S3 client for load: it signs requests, keeps connections open and checks every byte.

An SDK in Python takes more processor time for a request than any of the servers does.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache, reduce
from typing import NamedTuple

import uvloop

REGION = "us-east-1"
_TIMEOUT_S = 300.0
_BUFFER_BYTES = 256 << 10
_SIGNED_HEADERS = "host;x-amz-content-sha256;x-amz-date"
_CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


@dataclass(frozen=True)
class Endpoint:
    """An S3 server on loopback, and a key for it."""

    port: int
    key_id: str
    secret: str

    def head(self, method: str, path: str, body_bytes: int) -> bytes:
        """Returns the head of a request, signed with SigV4. The payload is not signed."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        scope = f"{now[:8]}/{REGION}/s3/aws4_request"
        headers = (
            f"host:127.0.0.1:{self.port}\nx-amz-content-sha256:UNSIGNED-PAYLOAD\nx-amz-date:{now}\n"
        )
        canonical = f"{method}\n{path}\n\n{headers}\n{_SIGNED_HEADERS}\nUNSIGNED-PAYLOAD"
        digest = hashlib.sha256(canonical.encode()).hexdigest()
        signed = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{digest}".encode()
        signature = hmac.digest(_signing_key(self.secret, scope), signed, "sha256").hex()
        head = (
            f"{method} {path} HTTP/1.1\n{headers}content-length:{body_bytes}\n"
            f"authorization:AWS4-HMAC-SHA256 Credential={self.key_id}/{scope}, "
            f"SignedHeaders={_SIGNED_HEADERS}, Signature={signature}\n\n"
        )
        return head.replace("\n", "\r\n").encode()


@cache
def _signing_key(secret: str, scope: str) -> bytes:
    parts = scope.encode().split(b"/")
    return reduce(
        lambda key, part: hmac.digest(key, part, "sha256"), parts, b"AWS4" + secret.encode()
    )


class Request(NamedTuple):
    """A put or get of an object whose content is `size` bytes of `source` from `offset`."""

    method: str
    path: str
    source: bytes = b""
    offset: int = 0
    size: int = 0


def send(endpoint: Endpoint, requests: Iterator[Request], connections: int) -> tuple[int, float]:
    """Makes the requests, one at a time on each connection. Returns their number and the seconds.

    Raises RuntimeError if one fails, or if a get returns other bytes than the request names.
    """

    async def run() -> tuple[int, float]:
        loop = asyncio.get_running_loop()
        opened = [_Connection(endpoint, requests) for _ in range(connections)]
        try:
            for each in opened:
                await loop.create_connection(each.protocol, "127.0.0.1", endpoint.port)
            began_s = time.perf_counter()
            for each in opened:
                each.send_next()
            counts = await asyncio.gather(*(each.finished for each in opened))
            return sum(counts), time.perf_counter() - began_s
        finally:
            for each in opened:
                each.close()

    return uvloop.run(asyncio.wait_for(run(), _TIMEOUT_S))


class _Connection(asyncio.BufferedProtocol):
    def __init__(self, endpoint: Endpoint, requests: Iterator[Request]) -> None:
        self.finished: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._endpoint = endpoint
        self._requests = requests
        self._transport: asyncio.Transport | None = None
        self._buffer = bytearray(_BUFFER_BYTES)
        self._view = memoryview(self._buffer)
        self._request = Request("", "")
        self._completed = 0
        self._head_bytes = 0
        self._body_left: int | None = None
        """None until the head of the response is complete."""

    def protocol(self) -> _Connection:
        return self

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self._transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail(f"the server closed the connection ({exc})")

    def close(self) -> None:
        self.finished.cancel()
        if self._transport is not None:
            self._transport.abort()

    def send_next(self) -> None:
        request = next(self._requests, None)
        if request is None:
            self.finished.set_result(self._completed)
            return
        assert self._transport is not None
        self._request, self._head_bytes, self._body_left = request, 0, None
        method, path, source, offset, size = request
        body = memoryview(source)[offset : offset + size] if method == "PUT" else b""
        self._transport.writelines((self._endpoint.head(method, path, len(body)), body))

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._view[self._head_bytes :]

    def buffer_updated(self, nbytes: int) -> None:
        if self.finished.done():
            return
        start, end = 0, self._head_bytes + nbytes
        if self._body_left is None:
            start = self._buffer.find(b"\r\n\r\n", 0, end) + 4
            if start < 4:
                self._head_bytes = end
                return
            self._head_bytes = 0
            length = _CONTENT_LENGTH.search(self._buffer, 0, start)
            self._body_left = int(length[1]) if length else 0
            is_whole = self._request.method == "PUT" or self._body_left == self._request.size
            if not (self._buffer.startswith(b"HTTP/1.1 200") and is_whole):
                self._fail(f"unexpected response {bytes(self._view[: min(end, 1000)])!r}")
                return
        method, _, source, offset, size = self._request
        position = offset + size - self._body_left
        self._body_left -= end - start
        if method == "GET" and not source.startswith(self._view[start:end], position):
            self._fail("wrong bytes")
        elif not self._body_left:
            self._completed += 1
            self.send_next()

    def _fail(self, problem: str) -> None:
        if not self.finished.done():
            request = self._request
            self.finished.set_exception(RuntimeError(f"{request.method} {request.path}: {problem}"))
