"""A TCP proxy on loopback that stands for a long-distance link."""

from __future__ import annotations

import socket
import time
from contextlib import suppress
from queue import Queue
from threading import Event, Lock, Thread

_BLOCK_BYTES = 256 << 10
_BLOCKS_MAX = 1024
"""On their way in one direction of one connection."""
_BUFFER_S = 0.02
"""With a bandwidth limit, a sender may be this far ahead of the link."""


class _Direction:
    """The bandwidth that all connections share in one direction."""

    def __init__(self, bytes_per_s: float | None) -> None:
        self.bytes_per_s = bytes_per_s
        self._lock = Lock()
        self._free_at_s = 0.0
        self.nbytes = 0

    def departure_s(self, nbytes: int) -> float:
        with self._lock:
            self.nbytes += nbytes
            start_s, rate = max(self._free_at_s, time.monotonic()), self.bytes_per_s
            self._free_at_s = start_s + (nbytes / rate if rate else 0)
            return self._free_at_s


class DelayingProxy:
    """Forwards connections to `target`, and delays each direction by `delay_s`."""

    def __init__(self, target: str, delay_s: float, bytes_per_s: float | None = None) -> None:
        host, _, port = target.rpartition(":")
        self._target, self._delay_s = (host, int(port)), delay_s
        self._directions = _Direction(bytes_per_s), _Direction(bytes_per_s)
        self._is_whole = Event()
        self._is_whole.set()
        self._sockets: set[socket.socket] = set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        Thread(target=self._accept, daemon=True).start()

    @property
    def nbytes(self) -> int:
        """What has entered the link, in both directions."""
        return sum(direction.nbytes for direction in self._directions)

    def limit(self, bytes_per_s: float | None) -> None:
        """Changes the bandwidth of each direction. None lifts the limit."""
        for direction in self._directions:
            direction.bytes_per_s = bytes_per_s

    def cut(self) -> None:
        """Delivers nothing, without telling either end, until `heal`."""
        self._is_whole.clear()

    def heal(self) -> None:
        """Delivers again, also what was held up."""
        self._is_whole.set()

    def reset(self) -> None:
        """Ends all connections, and loses what is on its way."""
        for each in list(self._sockets):
            _shut_down(each)

    def close(self) -> None:
        """Stops for good."""
        _shut_down(self._listener)
        self._listener.close()
        self.reset()
        self.heal()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, suppress(OSError), socket.create_connection(self._target) as server:
            self._sockets |= {client, server}
            threads = []
            for source, sink, direction in zip(
                (client, server), (server, client), self._directions, strict=True
            ):
                source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                blocks: Queue[tuple[float, bytes]] = Queue(_BLOCKS_MAX)
                threads.append(
                    Thread(target=self._read, args=(source, blocks, direction), daemon=True)
                )
                threads.append(Thread(target=self._write, args=(sink, blocks), daemon=True))
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            self._sockets -= {client, server}

    def _read(
        self, source: socket.socket, blocks: Queue[tuple[float, bytes]], direction: _Direction
    ) -> None:
        with suppress(OSError):
            while data := source.recv(_BLOCK_BYTES):
                departure_s = direction.departure_s(len(data))
                blocks.put((departure_s + self._delay_s, data))
                _sleep_until(departure_s - _BUFFER_S)
        blocks.put((time.monotonic() + self._delay_s, b""))

    def _write(self, sink: socket.socket, blocks: Queue[tuple[float, bytes]]) -> None:
        while True:
            arrival_s, data = blocks.get()
            _sleep_until(arrival_s)
            self._is_whole.wait()
            if not data:
                _shut_down(sink)
                return
            with suppress(OSError):
                sink.sendall(data)


def _sleep_until(moment_s: float) -> None:
    if (left_s := moment_s - time.monotonic()) > 0:
        time.sleep(left_s)


def _shut_down(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
