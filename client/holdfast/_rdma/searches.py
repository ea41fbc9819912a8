"""Resolves a data node's RDMA address when no TCP connection has proved it reachable."""

from __future__ import annotations

import contextlib
import os
from threading import Lock, Thread

from holdfast._rdma.queue_pair import Endpoint, Port
from holdfast_native import RdmaResolver


class Searches:
    """Resolves each peer's address on a separate thread before its queue pair connects. The kernel
    waits a second if the next hop does not respond, and pyverbs would hold the GIL meanwhile."""

    def __init__(self) -> None:
        self.descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        """An eventfd that is readable when `take` has results."""
        self._resolvers: dict[str, RdmaResolver] = {}
        self._lock = Lock()
        self._ended: list[tuple[int, Endpoint, str]] = []
        self._closed = False

    def begin(self, pair: int, port: Port, peer: Endpoint) -> None:
        """Starts a search. Raises OSError (no device) or RuntimeError (no thread)."""
        resolver = self._resolvers.get(port[0]) or RdmaResolver(port[0])
        self._resolvers[port[0]] = resolver

        def search() -> None:
            why = ""
            try:
                resolver.resolve(port, peer.gid, peer.lid)
            except OSError as error:
                why = str(error)
                self.forget(port[0])  # Its device may have been reset.
            with self._lock:
                if not self._closed:
                    self._ended.append((pair, peer, why))
                    os.eventfd_write(self.descriptor, 1)

        Thread(target=search, name="holdfast-rdma-search", daemon=True).start()

    def forget(self, device: str) -> None:
        """Closes a device's resolver, which discards the events that nobody reads there."""
        self._resolvers.pop(device, None)

    def take(self) -> list[tuple[int, Endpoint, str]]:
        """Returns the finished searches as (queue pair, peer, error), with "" for no error."""
        with self._lock:
            with contextlib.suppress(BlockingIOError):
                os.eventfd_read(self.descriptor)
            ended, self._ended = self._ended, []
        return ended

    def close(self) -> None:
        """Closes the descriptor. The results of unfinished searches are discarded."""
        with self._lock:
            self._closed = True
            os.close(self.descriptor)
        self._resolvers.clear()
