"""One client's connections of the framed protocol, and the calls on them."""

from __future__ import annotations

import ssl
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from threading import RLock
from time import monotonic

from holdfast_kvstore.errors import Closed, DeadlineExceeded, HoldfastError, Internal, Unavailable
from holdfast_kvstore.metadata.calls import CLOSED_MEANWHILE, Credential, Method, Reply
from holdfast_kvstore.metadata.connection import Connection
from holdfast_kvstore.metadata.frames import Kind

_IDLE_MAX = 16
"""The idle connections that are kept for each member."""
_IDLE_S_MAX = 60.0
_STREAM_GRACE_S = 0.25
"""How long to wait past a stream's deadline for the member to end the stream. If the member does,
the connection can be reused."""


class Pool:
    """A thread-safe connection pool. Each call has a connection to itself, and does its own I/O.

    Methods raise Closed, and the errors of `Connection`. `tls` returns the context for a new
    connection, or None for plain text.
    """

    def __init__(self, credential: Credential, tls: Callable[[], ssl.SSLContext | None]) -> None:
        self._credential = credential
        self._tls = tls
        self._lock = RLock()  # Reentrant, because a finalizer may end a call.
        self._idle: dict[str, deque[Connection]] = defaultdict(deque)
        self._busy: set[Connection] = set()
        self._is_closed = False

    def call(self, address: str, method: str, request: bytes, end_s: float) -> tuple[bytes, bool]:
        """Returns the response, and whether the member is busy."""
        while True:
            connection, is_new = self._take(address, end_s)
            try:
                connection.send_call(self._credential, method, request, end_s)
                kind, body = connection.receive(end_s)
                if kind is Kind.ITEM:
                    raise Internal(f"metadata node {address} responded to {method} with a stream")
                return body, kind is Kind.BUSY_REPLY
            except HoldfastError:
                if is_new or not connection.is_lost:
                    raise
                self._close_idle(address)  # Its other idle connections are probably closed too.
            finally:
                self.give_back(connection)

    def stream(
        self, address: str, method: Method[Reply], request: bytes, connect_s: float, life_s: float
    ) -> Watch[Reply]:
        connection, _ = self._take(address, monotonic() + connect_s, must_be_alive=True)
        try:
            end_s = monotonic() + life_s
            connection.send_call(self._credential, method.path, request, end_s)
        except BaseException:
            self.give_back(connection)
            raise
        return Watch(self, connection, method, end_s)

    def give_back(self, connection: Connection) -> None:
        """Returns a connection to the pool, or closes it if it is not reusable."""
        connection.idle_since_s = now_s = monotonic()
        with self._lock:
            self._busy.discard(connection)
            idle = self._idle[connection.address]
            if connection.is_reusable and not self._is_closed:
                idle.append(connection)
            else:
                connection.close()
            while len(idle) > _IDLE_MAX or (idle and now_s - idle[0].idle_since_s > _IDLE_S_MAX):
                idle.popleft().close()

    def close(self) -> None:
        """Ends the calls in progress, and closes every connection."""
        with self._lock:
            self._is_closed = True
            for connection in list(self._busy):
                connection.abort()
            for address in list(self._idle):
                self._close_idle(address)

    def after_fork_in_child(self) -> None:
        """Drops the child's copies of the connections, without disturbing the parent's use."""
        for connections in (self._busy, *self._idle.values()):
            for connection in connections:
                connection.drop()
        self._lock, self._idle, self._busy = RLock(), defaultdict(deque), set()

    def _take(
        self, address: str, end_s: float, *, must_be_alive: bool = False
    ) -> tuple[Connection, bool]:
        """Returns a connection, and whether it is new."""
        with self._lock:
            if self._is_closed:
                raise Closed(CLOSED_MEANWHILE)
            idle = self._idle[address]
            while must_be_alive and idle and idle[-1].has_hung_up():
                idle.pop().close()
            is_new = not idle
            connection = Connection(address) if is_new else idle.pop()
            self._busy.add(connection)
        if is_new:
            try:
                connection.open(self._tls(), end_s)
            except BaseException:
                self.give_back(connection)
                raise
        return connection, is_new

    def _close_idle(self, address: str) -> None:
        with self._lock:
            for connection in self._idle.pop(address, ()):
                connection.close()


class Watch(Iterator[Reply]):
    """The responses of a streaming call. Its reader must close it, however it has ended."""

    def __init__(
        self, pool: Pool, connection: Connection, method: Method[Reply], end_s: float
    ) -> None:
        self.address = connection.address
        self.cancelled = False
        self._pool = pool
        self._connection = connection
        self._method = method
        self._end_s = end_s
        self._lock = RLock()
        self._is_closed = False

    def __iter__(self) -> Watch[Reply]:
        return self

    def __next__(self) -> Reply:
        """Returns the next response. Raises StopIteration, or a HoldfastError."""
        try:
            kind, body = self._connection.receive(self._end_s + _STREAM_GRACE_S)
        except Unavailable:
            if monotonic() < self._end_s:
                raise
            raise DeadlineExceeded(f"the stream from {self.address} has reached its end") from None
        if kind is not Kind.ITEM:
            raise StopIteration
        return self._method.reply.FromString(body)

    def cancel(self) -> None:
        """Cancels the stream from any thread. Its reader gets an error."""
        with self._lock:
            self.cancelled = True
            if not self._is_closed:  # After `close`, the connection may carry another call.
                self._connection.abort()

    def close(self) -> None:
        with self._lock:
            was_closed, self._is_closed = self._is_closed, True
        if not was_closed:
            self._connection.is_reusable &= not self.cancelled
            self._pool.give_back(self._connection)
