"""Looks for the way to data nodes' ports where no stream has shown that there is one."""

from __future__ import annotations

import contextlib
import os
from threading import Lock, Thread

from holdfast._rdma.queue_pair import Endpoint, Port
from holdfast_native import RdmaResolver


class Searches:
    """The kernel waits a second for a next hop that does not answer, and pyverbs would hold the
    interpreter's lock meanwhile. So each queue pair has a thread ask first."""

    def __init__(self) -> None:
        self.descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        """Readable when there is something to `take`."""
        self._resolvers: dict[str, RdmaResolver] = {}
        self._lock = Lock()
        self._ended: list[tuple[int, Endpoint, str]] = []
        self._closed = False

    def begin(self, pair: int, port: Port, peer: Endpoint) -> None:
        """Raises OSError for a device that cannot be opened, RuntimeError without a thread."""
        resolver = self._resolvers.get(port[0]) or RdmaResolver(port[0])
        self._resolvers[port[0]] = resolver

        def search() -> None:
            why = ""
            try:
                resolver.resolve(port, peer.gid, peer.lid)
            except OSError as error:
                why = str(error)
                self._resolvers.pop(port[0], None)  # Its device may have been reset.
            with self._lock:
                if not self._closed:
                    self._ended.append((pair, peer, why))
                    os.eventfd_write(self.descriptor, 1)

        Thread(target=search, name="holdfast-rdma-search", daemon=True).start()

    def take(self) -> list[tuple[int, Endpoint, str]]:
        """Those that have ended: queue pair, the node's side, and why there is no way, if so."""
        with self._lock:
            with contextlib.suppress(BlockingIOError):
                os.eventfd_read(self.descriptor)
            ended, self._ended = self._ended, []
        return ended

    def close(self) -> None:
        """Those under way end unheard."""
        with self._lock:
            self._closed = True
            os.close(self.descriptor)
        self._resolvers.clear()
