"""Finds objects, and reads their content."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from functools import partial

import numpy as np

from holdfast import ObjectInfo, PinnedFile
from holdfast_gateways.s3.call import Call
from holdfast_kvstore.runtime.waiting import on_loop

_PIECE_BYTES = 16 << 20
"""The size of each read. It is a multiple of the largest chunk, so that no chunk is copied."""


async def stat(call: Call) -> ObjectInfo:
    """Returns the object or version that the request names."""
    return await call.on_objects(lambda it: it.aio.stat(call.key, call.query.get("versionId")))


async def open_object(call: Call) -> tuple[PinnedFile[ObjectInfo], bytes | None]:
    """Opens the object or version that the request names. A small one comes with its content."""
    file, data = await call.on_objects(lambda it: it.aio.get(call.key, call.query.get("versionId")))
    return (call.keep(file) if data is None else file), data


async def stream(
    file: PinnedFile[ObjectInfo], start: int, end: int
) -> AsyncGenerator[memoryview, None]:
    """Yields a range, and reads one piece ahead. A piece is valid until the next is asked for."""
    buffers: list[memoryview] = []

    def read(index: int, at: int) -> memoryview:
        if len(buffers) < 2:
            # The buffer is left uninitialized, because the read fills every byte that is sent.
            buffers.append(np.empty(min(_PIECE_BYTES, end - at), np.uint8).data)
        piece = buffers[index % 2][: min(end - at, _PIECE_BYTES - at % _PIECE_BYTES)]
        file.read_into(piece, at)
        return piece

    index, at, reading = 0, start, asyncio.create_task(on_loop(partial(read, 0, start)))
    try:
        while at < end:
            piece = await reading
            index, at = index + 1, at + len(piece)
            if at < end:
                reading = asyncio.create_task(on_loop(partial(read, index, at)))
            yield piece
    finally:
        await asyncio.gather(reading, return_exceptions=True)
