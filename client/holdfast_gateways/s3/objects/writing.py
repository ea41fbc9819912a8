"""Streams a request's body into an object or a part."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Any

from holdfast import ObjectWriter
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.payload.body import Piece
from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_kvstore.objects.limits import FILE_BYTES_MAX

_STEP_BYTES = 2 << 20
_BLOCK_BYTES = 8 << 20
"""What a writer sends without copying it."""


class _Blocks:
    """Joins pieces into blocks for a writer, so that each byte is copied once."""

    def __init__(self, writer: ObjectWriter[Any]) -> None:
        self._writer = writer
        self._pieces: list[Piece] = []
        self._room = _BLOCK_BYTES

    def add(self, piece: Piece) -> None:
        view = memoryview(piece)
        while len(view) >= self._room:
            self._pieces.append(view[: self._room])
            view = view[self._room :]
            self.flush()
        self._pieces.append(view)
        self._room -= len(view)

    def flush(self) -> None:
        block, self._pieces, self._room = b"".join(self._pieces), [], _BLOCK_BYTES
        self._writer.write(block)


def expected_size(call: Call) -> int:
    """Returns the body's length, or 0 if that is not known. Raises S3Error."""
    if "content-length" not in call.headers and "transfer-encoding" not in call.headers:
        raise S3Error("MissingContentLength", "the request needs a Content-Length")
    if (size := call.body.declared_size or 0) > FILE_BYTES_MAX:
        raise S3Error("EntityTooLarge", f"an object can have at most {FILE_BYTES_MAX} bytes")
    return size


async def receive(call: Call, writer: ObjectWriter[Any]) -> None:
    """Writes the body and verifies it. The caller commits it.

    MD5 is the slowest part, so it has a thread to itself, while the next step is received.
    """
    await call.backend.start(writer.reserve)
    body, blocks = call.body, _Blocks(writer)
    md5, *others = (each.update for each in body.hashes)
    lanes: tuple[list[Callable[[Piece], object]], ...] = ([md5], [*others, blocks.add])
    running: list[asyncio.Future[None]] = []
    try:
        while True:
            step, step_end = list[Piece](), body.size + _STEP_BYTES
            while body.size < step_end and (pieces := await body.read()):
                step += pieces
            for each in running:
                await each
            if not step:
                break
            running = [call.backend.start(_feed, lane, step) for lane in lanes]
    finally:
        await asyncio.gather(*running, return_exceptions=True)
    body.verify()
    await call.backend.start(blocks.flush)


def _feed(consumers: Iterable[Callable[[Piece], object]], pieces: list[Piece]) -> None:
    for piece in pieces:
        for consume in consumers:
            consume(piece)
