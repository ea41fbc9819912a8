"""Gets each piece from the process that has claimed it, or else claims and fetches it.

A process writes only to its own buffer, so one that stalls or dies cannot damage what others read.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Lock, Thread
from typing import Any

from holdfast._host.link import Address, Link
from holdfast._host.offer import Offer, Owners
from holdfast._host.shared_read import SharedRead
from holdfast._memory.region import Region
from holdfast.errors import Busy, Closed

BUFFER_BYTES = 128 << 20
PIECE_BYTES = 8 << 20
PIECE_BYTES_MAX = 32 << 20
_WINDOW_BYTES = 24 << 20
"""The most that a process waits for at once. Pieces in flight share the link and end together, so
with more of them, the processes would begin to copy only when the link is already idle."""
_FETCHING_BYTES_MAX = 16 << 20
"""The most that a process fetches at once, which spreads a read over several NICs and cores."""
_IN_FLIGHT_MAX = 16
_OFFERS_MAX = 64
_READS_MAX = 4_096
_READS_AT_ONCE = 8
_CLAIMS_MAX = 100
_LISTEN_S = 0.001
"""A claim fails if another process has just made it. That one then needs a moment to listen."""
_SILENCE_S = 1.0
"""How long an owner may be silent before its readers fetch the piece themselves."""
_ALIGN_BYTES = 4_096
_POLL_S = 0.005
"""How often a read that has no room for its next piece checks whether another process has it."""


class Exchange:
    """One process's part in the exchange. An event loop on its own thread holds all its state.

    A piece stays until the expected readers have copied it, so a fast process waits for slow ones,
    but for no more than `hold_s`. It then expects only as many as came, until more come again.
    """

    def __init__(self, secret: bytes, buffer: Region, readers: int, hold_s: float) -> None:
        """Takes over `buffer`, which must be allocated memory. `readers` are other processes."""
        self._secret = secret
        self._buffer = buffer
        self._buffer_id = os.urandom(16)
        self._readers = self._all_readers = readers
        self._hold_s = hold_s
        self._owners = Owners()
        self._offers: list[Offer] = []
        """In the order of their claims."""
        self._awaited: list[int] = []
        """The size of each piece that has begun, and is not in its caller's memory yet."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._changed = asyncio.Event()
        self._turns = asyncio.Semaphore(_READS_AT_ONCE)
        self._fetchers = ThreadPoolExecutor(_IN_FLIGHT_MAX, "holdfast-host-fetch")
        self._lock = Lock()
        self._reads: set[SharedRead[Any]] = set()
        self._is_closed = False
        self._loop = asyncio.SelectorEventLoop()
        Thread(target=self._run, name="holdfast-host", daemon=True).start()

    def start(self, read: SharedRead[Any]) -> None:
        """Starts a read. Raises Busy or Closed."""
        with self._lock:
            if self._is_closed:
                raise Closed("this HostShare is closed")
            if len(self._reads) == _READS_MAX:
                raise Busy(f"{_READS_MAX} shared reads are already in flight")
            self._reads.add(read)
            task = asyncio.run_coroutine_threadsafe(self._read(read), self._loop)
        read.ended.add_done_callback(lambda _: self._reads.discard(read))
        read.ended.add_done_callback(lambda _: task.cancel())

    def close(self) -> None:
        """Cancels the reads. Pieces that others still need stay, in the background."""
        with self._lock:
            was_closed, self._is_closed = self._is_closed, True
        for read in self._reads.copy():
            read.end(is_cancelled=True)
        if not was_closed:
            self._loop.call_soon_threadsafe(self._loop.stop)

    def _run(self) -> None:
        self._loop.run_forever()
        self._loop.run_until_complete(self._linger())
        self._loop.close()
        self._fetchers.shutdown()
        self._owners = Owners()
        self._buffer.close()

    async def _linger(self) -> None:
        while any(it.is_needed(self._readers) for it in self._offers):
            await self._change()
        for offer in list(self._offers):
            self._drop(offer)
        await asyncio.gather(
            *asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True
        )

    # ------------------------------------------------------------------------ reading

    async def _read(self, read: SharedRead[Any]) -> None:
        """Begins the pieces in order, as every process does. So a process that waits for room has
        asked for all the pieces that the others keep for it, and two never wait for each other."""
        try:
            async with asyncio.timeout(read.deadline_s), asyncio.TaskGroup() as group:
                async with self._turns:
                    for number in range(len(read.pieces)):
                        await self._begin(read, number, group)
        except TimeoutError:
            pass
        except ExceptionGroup as errors:
            read.end(errors.exceptions[0])
        finally:
            read.end()

    async def _begin(self, read: SharedRead[Any], number: int, group: asyncio.TaskGroup) -> None:
        """Starts waiting for a piece's owner, or becomes its owner once there is room."""
        piece = read.pieces[number]
        address, claims = Address(self._secret, piece.name), _CLAIMS_MAX

        def start(obtaining: Coroutine[Any, Any, None], link: Link | None = None) -> None:
            self._awaited.append(piece.nbytes)
            task = group.create_task(obtaining)
            task.add_done_callback(partial(self._release, piece.nbytes, link))

        with contextlib.suppress(OSError):  # Without descriptors, the piece is not shared.
            while claims:
                if not _fits(self._awaited, piece.nbytes, _WINDOW_BYTES):
                    await self._change()
                    continue
                if (link := address.connect()) is not None:
                    return start(self._copy(read, number, link), link)
                if (offset := self._room(piece.nbytes)) is not None:
                    if (listener := address.claim()) is not None:
                        offer, filling = self._fetch(read, number, offset)
                        offer.listen(listener, address)
                        return start(_waited(filling))
                    claims -= 1
                await self._change(_POLL_S if offset is None else _LISTEN_S)
        return start(self._fetch_alone(read, number))

    async def _copy(self, read: SharedRead[Any], number: int, link: Link) -> None:
        nbytes, take = read.pieces[number].nbytes, partial(read.take, number)
        try:
            await self._owners.copy(link, nbytes, take, read.patience_s(_SILENCE_S))
        except OSError:
            link.shut_down()
            await self._fetch_alone(read, number)
        else:
            read.settle(number, None)

    async def _fetch_alone(self, read: SharedRead[Any], number: int) -> None:
        while (offset := self._room(read.pieces[number].nbytes)) is None:
            await self._change()
        await _waited(self._fetch(read, number, offset)[1])

    def _release(self, nbytes: int, link: Link | None, _task: object) -> None:
        if link is not None:
            link.close()
        self._awaited.remove(nbytes)
        self._changed.set()

    async def _change(self, timeout_s: float | None = None) -> None:
        """Waits until a piece or an offer ends, or a reader leaves. All of these have deadlines."""
        self._changed.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._changed.wait()

    # ------------------------------------------------------------------------ offering

    def _fetch(
        self, read: SharedRead[Any], number: int, offset: int
    ) -> tuple[Offer, asyncio.Task[None]]:
        offer = Offer(offset, read.pieces[number].nbytes, self._reader_left)
        self._offers.append(offer)
        filling = asyncio.create_task(self._fill(offer, read, number))
        self._tasks.add(filling)  # The loop keeps only a weak reference.
        filling.add_done_callback(self._tasks.discard)
        return offer, filling

    async def _fill(self, offer: Offer, read: SharedRead[Any], number: int) -> None:
        """Outlives a cancelled read, because the fetch writes to the buffer until it returns."""
        try:
            fetch = partial(read.pieces[number].fetch, self._buffer, offer.offset)
            missing = await self._loop.run_in_executor(self._fetchers, fetch)
            if missing is None and offer.is_listening:
                assert self._buffer._sealed is not None
                offer.publish(self._buffer_id, self._buffer._sealed.descriptor)
                self._loop.call_later(read.patience_s(self._hold_s), self._expire, offer)
            with memoryview(self._buffer.memory) as buffer:
                read.take(number, buffer[offer.offset : offer.offset + offer.nbytes])
            read.settle(number, missing)
        except Exception as error:  # The caller gets it.
            read.end(error)
        finally:
            if not offer.is_whole:
                self._drop(offer)
            self._changed.set()

    def _room(self, nbytes: int) -> int | None:
        """Returns the offset for a fetch that may start now. Pieces that nobody needs give way."""
        fetching = [it.nbytes for it in self._offers if not it.is_whole]
        if not _fits(fetching, nbytes, _FETCHING_BYTES_MAX):
            return None
        if self._all_readers:  # Memory that was used before is mapped and cached in every process.
            for offer in [it for it in self._offers if not it.is_needed(self._all_readers)]:
                self._drop(offer)
        while True:
            offset = 0
            for offer in sorted(self._offers, key=lambda it: it.offset):
                if offer.offset - offset >= nbytes:
                    break
                offset = -(-(offer.offset + offer.nbytes) // _ALIGN_BYTES) * _ALIGN_BYTES
            if offset + nbytes <= self._buffer.nbytes and len(self._offers) < _OFFERS_MAX:
                return offset
            spare = next((it for it in self._offers if not it.is_needed(self._readers)), None)
            if spare is None:
                return None
            self._drop(spare)

    def _reader_left(self, offer: Offer) -> None:
        self._readers = max(self._readers, len(offer.readers))
        self._changed.set()

    def _expire(self, offer: Offer) -> None:
        if offer.is_whole:
            self._readers = min(self._readers, len(offer.readers))
            self._drop(offer)

    def _drop(self, offer: Offer) -> None:
        offer.withdraw()
        self._offers.remove(offer)
        self._changed.set()


def _fits(sizes: list[int], nbytes: int, bytes_max: int) -> bool:
    """Returns whether a piece may join those in flight. A large one goes alone."""
    return not sizes or (len(sizes) < _IN_FLIGHT_MAX and sum(sizes) + nbytes <= bytes_max)


async def _waited(task: asyncio.Task[None]) -> None:
    await asyncio.shield(task)
