"""Delivers completions of native operations to event loops and callbacks."""

from __future__ import annotations

import asyncio
import logging
import os
import select
from collections.abc import Callable, Sequence
from threading import RLock, Thread

from holdfast._native_errors import translated
from holdfast_kvstore.runtime.waiting import Signal, current_loop
from holdfast_native import Client, NativeError, Operation

_LOG = logging.getLogger("holdfast")
_POLL_MS = 1000
"""How often the callback thread checks whether it should exit."""


class Completions:
    """Reads the native client's event descriptor, and runs the handlers of completed operations.

    An event loop watches the descriptor while it has calls in flight, and a thread watches it while
    done-callbacks are outstanding. Whichever reads a completion first runs its handler.
    """

    def __init__(self, native: Client) -> None:
        self._native = native
        self._descriptor = native.event_fd()
        # Reentrant, because the garbage collector may run while the lock is held, and finalize a
        # call whose event loop was closed.
        self._lock = RLock()
        self._settle: dict[int, Callable[[], None]] = {}
        self._outstanding: dict[asyncio.AbstractEventLoop, int] = {}
        self._thread: Thread | None = None
        self._callbacks_open = 0
        self._closed = False
        self._process = os.getpid()

    def start(self, start: Callable[[bool], Operation], settle: Callable[[], None]) -> Operation:
        """Starts an operation. The thread that sees its completion calls `settle`."""
        with self._lock:
            # The lock keeps `drain` from looking up the token before its handler is registered.
            operation = start(True)
            self._settle[operation.token] = settle
        return operation

    def watch(self, loop: asyncio.AbstractEventLoop) -> None:
        """Counts a new call in flight on `loop`. The first one makes it watch the descriptor."""
        with self._lock:
            count = self._outstanding.get(loop, 0)
            self._outstanding[loop] = count + 1
        if count == 0:
            loop.add_reader(self._descriptor, self.drain)

    def unwatch(self, loop: asyncio.AbstractEventLoop) -> None:
        """Removes a call in flight on `loop`. After the last one, the loop stops watching."""
        with self._lock:
            count = self._outstanding.pop(loop) - 1
            if count:
                self._outstanding[loop] = count
        if count == 0:
            loop.remove_reader(self._descriptor)

    def drain(self) -> None:
        """Runs the handler of every operation that has completed since the last call."""
        try:
            tokens = self._native.completed()
        except NativeError:
            return  # The client is closed, and `close` runs the remaining handlers.
        with self._lock:
            ready = [self._settle.pop(token, None) for token in tokens]
        _settle_all([settle for settle in ready if settle is not None])

    def call_back(self, operation: Operation, callback: Callable[[], object]) -> None:
        """Calls `callback` once `operation` has ended: at once if it has, else on a thread."""

        def settle() -> None:
            with self._lock:
                self._callbacks_open -= 1
            run_callback(callback)

        try:
            # In a forked child, reading `done` raises an error before the lock is taken, so the
            # child never waits for a thread of its parent. The parent skips `done`, because reading
            # it would run pending transfers on this thread.
            if os.getpid() != self._process and operation.done:
                run_callback(callback)
                return
            with self._lock:
                watched = operation.notify()
                if watched:
                    chained = self._settle.get(operation.token)
                    self._settle[operation.token] = _both(chained, settle)
                    self._callbacks_open += 1
                    self._keep_thread()
        except NativeError as error:
            raise translated(error) from error
        if not watched:
            run_callback(callback)

    def give_way(self, operation: Operation, timeout_s: float) -> None:
        """Lets the event loop run other tasks until `operation` has ended or `timeout_s` has
        passed. Returns at once if the caller does not run on an event loop."""
        if (loop := current_loop()) is None:
            return
        ended = Signal()
        with self._lock:
            if not operation.notify():
                return
            self._settle[operation.token] = _both(self._settle.get(operation.token), ended.set)
        self.watch(loop)
        try:
            ended.wait(timeout_s)
        finally:
            self.unwatch(loop)

    def close(self) -> None:
        """Runs the remaining handlers, and tells the callback thread to exit.

        The native client must be closed first, which ends every operation.
        """
        self._closed = True
        with self._lock:
            left, self._settle = list(self._settle.values()), {}
        _settle_all(left)

    def free_in_child(self) -> None:
        """Replaces the lock in a forked child, where a thread of the parent may have held it. The
        child's calls then fail in the native client instead of blocking forever."""
        self._lock = RLock()

    def _keep_thread(self) -> None:
        if self._thread is None:
            self._thread = Thread(target=self._run, name="holdfast-callbacks", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        poller = select.poll()
        poller.register(self._descriptor, select.POLLIN)
        while not self._closed:
            if poller.poll(_POLL_MS):
                try:
                    self.drain()
                except BaseException:  # One callback's failure must not stop the others.
                    _LOG.exception("a done-callback failed")
            with self._lock:
                if self._callbacks_open == 0:
                    # The thread exits when it is idle. The next callback starts a new one.
                    self._thread = None
                    return


def _both(first: Callable[[], None] | None, second: Callable[[], None]) -> Callable[[], None]:
    if first is None:
        return second

    def settle() -> None:
        first()
        second()

    return settle


def _settle_all(ready: Sequence[Callable[[], None]]) -> None:
    """Calls every handler, even if some raise, and then raises the first exception."""
    failure: BaseException | None = None
    for settle in ready:
        try:
            settle()
        except BaseException as error:
            failure = failure or error
    if failure is not None:
        raise failure


def run_callback(callback: Callable[[], object]) -> None:
    """Calls a done-callback, and logs its exception instead of raising it."""
    try:
        callback()
    except Exception:
        _LOG.exception("a done-callback failed")
