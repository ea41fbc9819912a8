"""Streams a request's body into an object or a part."""

from __future__ import annotations

import asyncio
from typing import Any

from holdfast import ObjectWriter
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.payload.body import Piece
from holdfast_gateways.s3.payload.checksums import Hash
from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_kvstore.objects.limits import FILE_BYTES_MAX
from holdfast_kvstore.runtime.waiting import on_loop

_STEP_BYTES = 2 << 20
_BLOCK_BYTES = 8 << 20
"""The size of the blocks that an `ObjectWriter` sends without copying them."""


class _Blocks:
    """Joins pieces into blocks for a writer, so that each byte is copied once."""

    def __init__(self, writer: ObjectWriter[Any]) -> None:
        self._writer = writer
        self._pieces: list[Piece] = []
        self._room = _BLOCK_BYTES

    async def add(self, pieces: list[Piece]) -> None:
        for piece in pieces:
            view = memoryview(piece)
            while len(view) >= self._room:
                self._pieces.append(view[: self._room])
                view = view[self._room :]
                await self.flush()
            self._pieces.append(view)
            self._room -= len(view)

    async def flush(self) -> None:
        pieces, self._pieces, self._room = self._pieces, [], _BLOCK_BYTES
        await on_loop(lambda: self._writer.write(b"".join(pieces)))


def expected_size(call: Call) -> int:
    """Returns the body's length, or 0 if that is not known. Raises S3Error."""
    if "content-length" not in call.headers and "transfer-encoding" not in call.headers:
        raise S3Error("MissingContentLength", "the request needs a Content-Length")
    if (size := call.body.declared_size or 0) > FILE_BYTES_MAX:
        message = f"an object can have at most {FILE_BYTES_MAX} bytes"
        raise S3Error("EntityTooLarge", message, ProposedSize=size, MaxSizeAllowed=FILE_BYTES_MAX)
    return size


async def receive(call: Call, writer: ObjectWriter[Any]) -> None:
    """Writes the request's body to `writer` and verifies it. The caller commits it.

    Checksums are computed in threads, one step of 2 MiB at a time, while the next step arrives.
    """
    await on_loop(writer.reserve)
    body, blocks, loop = call.body, _Blocks(writer), asyncio.get_running_loop()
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
            running = [loop.run_in_executor(None, _feed, each, step) for each in body.hashes]
            running.append(loop.create_task(blocks.add(step)))
    finally:
        await asyncio.gather(*running, return_exceptions=True)
    body.verify()
    await blocks.flush()


def _feed(checksum: Hash, pieces: list[Piece]) -> None:
    for piece in pieces:
        checksum.update(piece)
