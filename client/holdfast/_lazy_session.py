"""Creates the session of a `Cluster` at its first use."""

from __future__ import annotations

import weakref
from concurrent.futures import Future
from threading import Lock

from holdfast._session import Session, Target
from holdfast.errors import (
    Closed,
    DeadlineExceeded,
    HoldfastError,
)
from holdfast_kvstore.errors import from_wire, to_wire

sessions: weakref.WeakSet[Session] = weakref.WeakSet()
"""Sessions to close at interpreter exit. A space can outlive its cluster object."""
_CALLS_TO_CONNECT = 3
"""The longest time that connecting can take, as a multiple of the metadata timeout."""
_CLOSED = "this cluster object is closed: connect again"


class LazySession:
    """A base class of `Cluster` that connects at first use, in only one of the calling threads."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._lock = Lock()
        self._session: Session | None = None
        self._attempt: Future[None] | None = None
        self._closed = False

    def _live(self) -> Session:
        session = self._session
        if session is not None:
            session.check_usable()
            return session
        return self._connected()

    def _connected(self) -> Session:
        """Connects, or waits for the thread that is connecting. It does not hold the lock
        meanwhile, so that `close` never waits for a connection attempt."""
        while True:
            with self._lock:
                if self._closed:
                    raise Closed(_CLOSED)
                if self._session is not None:
                    return self._session
                others = self._attempt
                if others is None:
                    mine = self._attempt = Future[None]()
            if others is None:
                return self._connect(mine)
            try:
                failure = others.exception(_CALLS_TO_CONNECT * self._target.timeouts.metadata_s)
            except TimeoutError:
                with self._lock:
                    # The connecting thread may have been interrupted, so let the next call try
                    # again.
                    if self._attempt is others:
                        self._attempt = None
                raise DeadlineExceeded(
                    "timed out waiting for another thread to connect: check that a metadata node "
                    "is reachable"
                ) from None
            if isinstance(failure, HoldfastError):
                raise from_wire(*to_wire(failure))  # A copy, so each thread has its own traceback.

    def _connect(self, attempt: Future[None]) -> Session:
        try:
            session = Session(self._target)
        except BaseException as error:
            with self._lock:
                self._attempt = None
            attempt.set_exception(error)
            raise
        with self._lock:
            self._attempt = None
            closed = self._closed
            if not closed:
                self._session = session
                sessions.add(session)
        attempt.set_result(None)
        if closed:
            session.close(0)
            raise Closed(_CLOSED)
        return session
