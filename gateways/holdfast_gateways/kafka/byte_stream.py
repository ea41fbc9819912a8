"""Buffered reading and writing of one connection."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import cast

from holdfast_gateways.kafka.codec import Buffer

_READ_AHEAD_BYTES = 32 << 10


class Stream(asyncio.BufferedProtocol):
    """An asyncio byte stream that receives a large frame straight into the frame's own buffer.

    It allows one reader and one writer at a time.
    """

    def __init__(self) -> None:
        self.closed = asyncio.Event()
        self.transport: asyncio.Transport
        self._ahead = memoryview(bytearray(_READ_AHEAD_BYTES))
        self._start = self._end = 0
        self._missing = self._ahead[:0]
        """The part of the frame being read that has not arrived."""
        self._is_paused = False
        self._arrived = asyncio.Event()
        self._writable = asyncio.Event()
        self._writable.set()

    async def read(self, size: int) -> bytearray:
        """Returns exactly `size` bytes. Raises EOFError if the connection ends before that."""
        await self.fill(memoryview(frame := bytearray(size)))
        return frame

    async def fill(self, missing: memoryview) -> None:
        """Fills the caller's buffer. Raises EOFError if the connection ends before it is full."""
        while missing:
            count = min(len(missing), self._end - self._start)
            missing[:count] = self._ahead[self._start : self._start + count]
            missing = missing[count:]
            self._start += count
            if self._start < self._end:
                break
            self._start = self._end = 0
            if len(missing) > _READ_AHEAD_BYTES:
                self._missing, missing = missing, missing[:0]
            self._arrived.clear()
            if self._is_paused and not self.closed.is_set():
                self._is_paused = False
                self.transport.resume_reading()
            if missing or self._missing:
                if self.closed.is_set():
                    raise EOFError
                await self._arrived.wait()
                if self._missing:  # The connection has ended in the middle of the frame.
                    raise EOFError

    def peek(self) -> memoryview:
        """Returns the buffered bytes without consuming them. They are valid until the next read."""
        return self._ahead[self._start : self._end]

    def skip(self, size: int) -> None:
        self._start += size

    async def write(self, pieces: Sequence[Buffer]) -> None:
        """Sends data, and waits while the transport's write buffer is above its limit."""
        if not self.closed.is_set() and not self.transport.is_closing():
            self.transport.writelines(pieces)
            await self._writable.wait()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed.set()
        self._arrived.set()
        self._writable.set()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._missing or self._ahead[self._end :]

    def buffer_updated(self, nbytes: int) -> None:
        if self._missing:
            self._missing = self._missing[nbytes:] or self._ahead[:0]
        else:
            self._end += nbytes
        if self._end == _READ_AHEAD_BYTES:
            self._is_paused = True
            self.transport.pause_reading()
        if not self._missing:
            self._arrived.set()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()
