"""Lets DataFusion's own Parquet reader read files that a call has opened.

Python cannot give DataFusion an object store, so this is the listing and the ranged GET of S3 on a
loopback port. It knows nothing but open files, in directories with unguessable names.
"""

from __future__ import annotations

import asyncio
import re
import secrets
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager
from typing import Protocol
from urllib.parse import parse_qs

from datafusion.object_store import AmazonS3

from holdfast.gateways._server.config import Listener
from holdfast.gateways._server.http.exchange import Exchange, Response
from holdfast.gateways._server.http.server import HttpServer

BUCKET = "files"
FILE_NAME = re.compile(rf"(?:s3://{BUCKET}/)?([0-9a-f]{{32}})/(\d+)\.parquet")
_WINDOW_BYTES = 16 << 20
_RANGE = re.compile(r"bytes=(\d+)-(\d+)")
_MODIFIED = "<LastModified>2000-01-01T00:00:00Z</LastModified>"


class Readable(Protocol):
    """An open file."""

    size: int

    def pieces(self, start: int, end: int) -> list[memoryview]:
        """Returns a range."""


class FileServer:
    """Serves from its creation to the end of the process."""

    def __init__(self) -> None:
        self._directories: dict[str, Sequence[Readable]] = {}
        address = HttpServer(Listener("127.0.0.1:0"), self._handle).start()
        self.store = AmazonS3(
            BUCKET, "none", "unused", "unused", endpoint=f"http://{address}", allow_http=True
        )

    @contextmanager
    def directory(self, files: Sequence[Readable]) -> Iterator[str]:
        """Yields the name of a directory that holds the files."""
        name = secrets.token_hex(16)
        self._directories[name] = files
        try:
            yield name
        finally:
            del self._directories[name]

    async def _handle(self, exchange: Exchange) -> None:
        await exchange.read_all(0)
        try:
            response = await self._respond(exchange)
        except Exception:  # The file has told its call why. DataFusion would retry a status 5xx.
            response = Response(403)
        await exchange.respond(response)

    async def _respond(self, exchange: Exchange) -> Response:
        if exchange.query:
            name = parse_qs(exchange.query)["prefix"][0].rstrip("/")
            listing = "".join(
                f"<Contents><Key>{name}/{number:06}.parquet</Key><Size>{file.size}</Size>"
                f"{_MODIFIED}</Contents>"
                for number, file in enumerate(self._directories[name])
            )
            return Response(body=f"<ListBucketResult>{listing}</ListBucketResult>".encode())
        ((name, number),) = FILE_NAME.findall(exchange.path)
        file = self._directories[name][int(number)]
        ((first, last),) = _RANGE.findall(exchange.headers["range"])
        start, end = int(first), min(int(last) + 1, file.size)
        first_pieces = await asyncio.to_thread(file.pieces, start, min(end, start + _WINDOW_BYTES))
        headers = {
            "Content-Range": f"bytes {start}-{end - 1}/{file.size}",
            "Content-Length": str(end - start),
            "ETag": '"0"',
        }
        return Response(206, headers, _body(first_pieces, file, start + _WINDOW_BYTES, end))


async def _body(
    pieces: list[memoryview], file: Readable, start: int, end: int
) -> AsyncIterator[memoryview]:
    """Yields `pieces` and then a range, of which it holds only a window in memory."""
    while True:
        for piece in pieces:
            yield piece
        if start >= end:
            return
        pieces = await asyncio.to_thread(file.pieces, start, min(end, start + _WINDOW_BYTES))
        start += _WINDOW_BYTES
