"""Drives a host on the event loop, and runs the syncs of its log on a thread."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import Context
from queue import SimpleQueue

import structlog

from holdfast_metanode.raft.host import RaftHost
from holdfast_metanode.raft.vitals import VitalsMeter

_LOG = structlog.get_logger("raft")


class HostDriver:
    """Runs a host's turns, and its log syncs on a thread. It passes fatal errors to `fatal`."""

    _host: RaftHost

    def __init__(self, fatal: Callable[[BaseException], None]) -> None:
        self._fatal = fatal
        self.vitals = VitalsMeter()
        self._loop = asyncio.get_running_loop()
        self._context = Context()
        """An empty context, so that a turn inherits no variables from the call that woke it."""
        self._work: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._sync, name="raft-sync", daemon=True)
        self._steps: Iterator[None] | None = None
        self._is_syncing = self._is_turning = self._has_ended = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at_s = 0.0

    def start(self, host: RaftHost) -> None:
        self._host = host
        host.inbox.wake = self._wake
        host.inbox.wake_from_job = lambda: self._call_from_thread(self._wake)
        self._thread.start()
        self._wake()

    async def stop(self, deadline_s: float) -> bool:
        """Stops running turns. Returns False if a sync has not ended within the deadline."""
        if self._thread.ident is None:
            return True
        self._end()
        await asyncio.to_thread(self._thread.join, deadline_s)
        return not self._thread.is_alive()

    def run(self, work: Callable[[], None]) -> None:
        """Runs `work` on the sync thread, and resumes the current turn when it has returned."""
        self._is_syncing = True
        self._work.put(work)

    def _wake(self) -> None:
        if not self._is_turning:
            self._is_turning = True
            self._loop.call_soon(self._step, context=self._context)

    def _step(self) -> None:
        self._is_syncing = False
        if self._has_ended:
            return
        host = self._host
        try:
            self._steps = self._steps or host.steps(host.inbox.take())
            if next(self._steps, True):
                self._steps = None
        except BaseException as error:
            self._fail(error)
            return
        if self._steps is None and not host.inbox:
            self._is_turning = False
            self._wake_in(host.wait_ms() / 1000)
        elif not self._is_syncing:
            self._loop.call_soon(self._step, context=self._context)

    def _wake_in(self, wait_s: float) -> None:
        at_s = self._loop.time() + wait_s
        if self._timer is None or at_s < self._timer_at_s - 0.002:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_later(wait_s, self._on_timer, context=self._context)
            self._timer_at_s = at_s

    def _on_timer(self) -> None:
        self._timer = None
        self._wake()

    def _sync(self) -> None:
        while (work := self._work.get()) is not None:
            try:
                self.vitals.time_sync(work)
            except BaseException as error:
                self._call_from_thread(self._fail, error)
            else:
                self._call_from_thread(self._step)

    def _call_from_thread(self, callback: Callable[..., None], *arguments: object) -> None:
        with suppress(RuntimeError):  # The loop has ended, and with it this member.
            self._loop.call_soon_threadsafe(callback, *arguments, context=self._context)

    def _fail(self, error: BaseException) -> None:
        _LOG.critical("raft host failed", error=repr(error))
        self._fatal(error)
        self._end()

    def _end(self) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._work.put(None)
            self._host.end()
