"""Finds objects, and reads their content."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import NamedTuple

import numpy as np

from holdfast import ObjectInfo, PinnedFile, Volume
from holdfast.errors import HoldfastError
from holdfast_gateways.s3.call import Call

_SMALL_BYTES_MAX = 256 << 10
_PIECE_BYTES = 8 << 20
"""A multiple of the largest chunk, so that chunks arrive without a copy."""


class Opened(NamedTuple):
    """One version of an object, which stays readable until the end of its call."""

    file: PinnedFile[ObjectInfo]
    data: bytes | None
    """The content, if it is small."""


async def stat(call: Call) -> ObjectInfo:
    """Returns the object or version that the request names."""
    return await call.in_batch(_stat_many, (call.key, call.query.get("versionId")))


async def open_object(call: Call) -> Opened:
    """Opens the object or version that the request names."""
    return await call.in_batch(_open_many, call)


async def stream(
    call: Call, file: PinnedFile[ObjectInfo], start: int, end: int
) -> AsyncGenerator[memoryview, None]:
    """Yields a range, and reads one piece ahead. A piece is valid until the next is asked for."""
    buffers: list[memoryview] = []

    def read(index: int, at: int) -> memoryview:
        if len(buffers) < 2:
            # It is not cleared, because a read fills all of it that is sent.
            buffers.append(np.empty(min(_PIECE_BYTES, end - at), np.uint8).data)
        piece = buffers[index % 2][: min(end - at, _PIECE_BYTES - at % _PIECE_BYTES)]
        file.read_into(piece, at)
        return piece

    index, at, reading = 0, start, call.backend.start(read, 0, start)
    try:
        while at < end:
            piece = await reading
            index, at = index + 1, at + len(piece)
            if at < end:
                reading = call.backend.start(read, index, at)
            yield piece
    finally:
        await asyncio.gather(reading, return_exceptions=True)


def _stat_many(
    volume: Volume, names: list[tuple[str, str | None]]
) -> list[ObjectInfo | HoldfastError]:
    return volume.objects.stat_many(names)


def _open_many(volume: Volume, calls: list[Call]) -> list[Opened | HoldfastError]:
    files = volume.objects.open_many([(call.key, call.query.get("versionId")) for call in calls])
    small = [it for it in files if isinstance(it, PinnedFile) and it.info.size <= _SMALL_BYTES_MAX]
    try:
        contents = volume.objects.read_many([(file, 0, None) for file in small])
    finally:
        for each in small:
            each.close()
    data_of = dict(zip(small, contents, strict=True))
    outcomes: list[Opened | HoldfastError] = []
    for call, file in zip(calls, files, strict=True):
        if isinstance(file, HoldfastError):
            outcomes.append(file)
        elif (data := data_of.get(file)) is None:
            outcomes.append(Opened(call.keep(file), None))
        else:
            outcomes.append(data if isinstance(data, HoldfastError) else Opened(file, data))
    return outcomes
