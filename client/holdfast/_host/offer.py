"""Both sides of the exchange of one piece: its owner's offer, and a reader's copy.

    reader: hello    owner: heartbeats, then buffer and offset of the whole piece    reader: copied

The owner shuts every link down before it reuses a piece's memory. So if the reader can still send
its last message, its copy is right.
"""

from __future__ import annotations

import asyncio
import contextlib
import mmap
import os
import socket
import struct
from collections.abc import Callable

from holdfast._host.link import LINKS_MAX, Address, Link

_PLACE = struct.Struct("16sQ")
"""The id of the owner's buffer, and the piece's offset in it."""
_HEARTBEAT_S = 0.1
_SHUNNED_S = 5.0
"""For this long after an owner has fallen silent, nobody waits for its other pieces."""
_MAPPED_S = 10.0
"""A mapping saves page faults, but keeps the memory of a process that has ended."""


class Offer:
    """A piece in this process's buffer, from the start of its fetch until it is withdrawn."""

    def __init__(self, offset: int, nbytes: int, changed: Callable[[Offer], None]) -> None:
        """Calls `changed` whenever a reader has left."""
        self.offset = offset
        self.nbytes = nbytes
        self.readers: set[int] = set()
        """The other processes that have copied the piece."""
        self._changed = changed
        self._listener: socket.socket | None = None
        self._links: dict[Link, asyncio.Task[None]] = {}
        self._place: tuple[bytes, int] | None = None
        self._is_settled = asyncio.Event()

    @property
    def is_whole(self) -> bool:
        """Whether the piece has been fetched, and is not withdrawn."""
        return self._place is not None

    @property
    def is_listening(self) -> bool:
        return self._listener is not None

    def is_needed(self, readers: int) -> bool:
        """Whether the piece is being fetched or copied, or fewer than `readers` have copied it."""
        return not self.is_whole or bool(self._links) or len(self.readers) < readers

    def listen(self, listener: socket.socket, address: Address) -> None:
        """Accepts readers, which wait until the piece is published. Takes over `listener`."""
        self._listener = listener
        asyncio.get_running_loop().add_reader(listener, self._accept, listener, address)

    def publish(self, buffer_id: bytes, descriptor: int) -> None:
        self._place = _PLACE.pack(buffer_id, self.offset), descriptor
        self._is_settled.set()

    def withdraw(self) -> None:
        """Fails the copies that are under way. The piece's memory may then be overwritten."""
        self._place = None
        self._is_settled.set()
        self._stop_listening()
        for link in self._links:
            link.shut_down()

    def _stop_listening(self) -> None:
        if (listener := self._listener) is not None:
            self._listener = None
            asyncio.get_running_loop().remove_reader(listener)
            listener.shutdown(socket.SHUT_RDWR)  # A forked child may have inherited the socket.
            listener.close()

    def _accept(self, listener: socket.socket, address: Address) -> None:
        try:
            link = Link(listener.accept()[0], address)
        except OSError:  # The process has no descriptors left, so readers fetch the piece too.
            return self._stop_listening()
        if len(self._links) == LINKS_MAX or link.is_foreign:
            return link.close()
        self._links[link] = asyncio.create_task(self._answer(link))
        return None

    async def _answer(self, link: Link) -> None:
        """Serves one reader. Its waits end, at the latest, when the offer is withdrawn."""
        with contextlib.suppress(OSError), contextlib.ExitStack() as descriptors:
            await link.receive(descriptors)
            while not self._is_settled.is_set():
                try:
                    await asyncio.wait_for(self._is_settled.wait(), _HEARTBEAT_S)
                except TimeoutError:
                    link.send()
            if self._place is not None:
                link.send(*self._place)
                await link.receive(descriptors)
                self.readers |= {link.process} - {os.getpid()}
        link.shut_down()
        link.close()
        del self._links[link]
        self._changed(self)


class Owners:
    """The other processes, as a reader knows them."""

    def __init__(self) -> None:
        self._maps: dict[bytes, mmap.mmap] = {}
        self._silent: set[int] = set()

    async def copy(
        self, link: Link, nbytes: int, take: Callable[[memoryview], None], silence_s: float
    ) -> None:
        """Waits for the owner's piece, and passes it to `take`.

        Raises OSError if the owner has no piece to give or is silent for `silence_s`, and if it has
        withdrawn the piece meanwhile, so that `take` may have seen wrong bytes.
        """
        if link.process in self._silent:
            raise TimeoutError("the owner has been silent")
        loop, message = asyncio.get_running_loop(), b""
        with contextlib.ExitStack() as descriptors:
            link.send()
            while not message:
                try:
                    message, received = await link.receive(descriptors, silence_s)
                except TimeoutError:
                    self._silent.add(link.process)
                    loop.call_later(_SHUNNED_S, self._silent.discard, link.process)
                    raise
            buffer_id, offset = _PLACE.unpack(message)
            if buffer_id not in self._maps:
                if not received:
                    raise ConnectionError("this process has no descriptors left")
                self._maps[buffer_id] = mmap.mmap(received[0], 0, prot=mmap.PROT_READ)
                loop.call_later(_MAPPED_S, self._maps.pop, buffer_id)
        take(memoryview(self._maps[buffer_id])[offset : offset + nbytes])
        link.send()
