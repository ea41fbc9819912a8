"""Wait functions that let the same code run either blocking or on an event loop.

Code that waits through this module blocks its thread when it is called directly. Under `await
on_loop(...)`, it runs in a greenlet on the loop's thread, and each wait yields to the loop's other
tasks. Such code must not hold a lock during a wait, or use thread-local state.
"""

from __future__ import annotations

import asyncio
import math
import select
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from contextvars import copy_context
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeVar

Result = TypeVar("Result")
Loop = asyncio.AbstractEventLoop
_TICK_S = 0.1
_IDLE_RUNNERS_MAX = 64


class _Stalls:
    """Measures how long an event loop was blocked while `on_loop` calls were running on it."""

    def __init__(self) -> None:
        self.calls = 0
        self._past_s = 0.0
        self._due_s: float | None = None

    @property
    def total_s(self) -> float:
        return self._past_s + max(0.0, time.monotonic() - (self._due_s or math.inf))

    def begin_call(self) -> None:
        self.calls += 1
        if self._due_s is None:
            self._tick()

    def _tick(self) -> None:
        self._past_s, self._due_s = self.total_s, None
        if self.calls:
            self._due_s = time.monotonic() + 2 * _TICK_S
            asyncio.get_running_loop().call_later(_TICK_S, self._tick)


@dataclass(slots=True)
class _Task:
    loop: Loop
    suspend: Callable[[Signal], object]
    """Returns when the signal is set."""
    stalls: _Stalls
    stalled_before_s: float
    is_interruptible: bool = False
    held: dict[Slots, ExitStack] = field(default_factory=dict)


class _Running(threading.local):
    task: _Task | None = None

    def __init__(self) -> None:
        self.runners: list[Any] = []
        """Idle greenlets for reuse. A new one must map memory for its frames, which is slow."""


class _Ended(NamedTuple):
    result: Any = None
    error: BaseException | None = None


_running = _Running()
_stalls: weakref.WeakKeyDictionary[Loop, _Stalls] = weakref.WeakKeyDictionary()


def monotonic() -> float:
    """Returns the time for a call's deadlines. This clock stops while its event loop is blocked."""
    if (task := _running.task) is None:
        return time.monotonic()
    return time.monotonic() - (task.stalls.total_s - task.stalled_before_s)


def current_loop() -> Loop | None:
    """Returns the event loop on which this call runs, or None if its waits block the thread."""
    return None if (task := _running.task) is None else task.loop


async def on_loop(call: Callable[[], Result]) -> Result:
    """Runs `call` on this loop, in a copy of the caller's context.

    A cancellation is delayed until the call ends, or until it waits in an `interruptible` block.
    """
    from greenlet import getcurrent, greenlet  # Blocking callers never load it.

    stalls = _stalls.get(loop := asyncio.get_running_loop()) or _stalls.setdefault(loop, _Stalls())
    stalls.begin_call()
    task, runners = _Task(loop, getcurrent().switch, stalls, stalls.total_s), _running.runners
    runner, calls = runners.pop() if runners else greenlet(_run_calls), [call]
    runner.parent, runner.gr_context = getcurrent(), copy_context()
    cancelled: asyncio.CancelledError | None = None
    try:
        while True:
            _running.task = task
            try:
                if cancelled is not None and task.is_interruptible:
                    outcome = runner.throw(asyncio.CancelledError)
                else:
                    outcome = runner.switch(calls)
            finally:
                _running.task = None
            if isinstance(outcome, list):
                runner.gr_context = None
                if len(runners) < _IDLE_RUNNERS_MAX:
                    runners.append(runner)
                return _result_of(outcome)  # type: ignore[no-any-return]
            while not outcome.is_set and not (cancelled and task.is_interruptible):
                try:
                    await outcome._new_future()
                except asyncio.CancelledError as error:
                    cancelled = error
    finally:
        stalls.calls -= 1
        for held in task.held.values():
            held.close()
        if cancelled is not None:
            raise cancelled from None


def _run_calls(calls: list[Any]) -> None:
    """A greenlet's main loop. It runs the call in `calls`, and puts the outcome in its place.

    It then switches to its parent, which later resumes it with a new list. The parent empties the
    list, so an idle greenlet keeps no object alive.
    """
    from greenlet import GreenletExit, getcurrent

    while True:
        try:
            calls.append(_Ended(calls.pop()()))
        except GreenletExit:  # Its task was dropped with a closed loop.
            raise
        except BaseException as error:
            calls.append(_Ended(error=error))
        calls = getcurrent().parent.switch(calls)


def _result_of(ended: list[_Ended]) -> Any:
    result, error = ended.pop()
    if error is None:
        return result
    try:
        raise error
    finally:
        del error  # Break the cycle: the error's traceback references this frame.


@contextmanager
def interruptible() -> Iterator[None]:
    """Lets a cancellation of the asyncio task interrupt the waits in the block."""
    if (task := _running.task) is None:
        yield
        return
    task.is_interruptible = True
    try:
        yield
    finally:
        task.is_interruptible = False


class Signal:
    """A one-shot event that only its creator may wait for. Any thread may set it."""

    def __init__(self) -> None:
        self.is_set = False
        self._task = _running.task
        self._thread = threading.get_ident()
        self._future: asyncio.Future[None] | None = None
        self._unset = threading.Lock()
        self._unset.acquire()

    def set(self) -> None:
        with suppress(RuntimeError):  # It was set before, or the loop is closed.
            if self._task is None:
                self.is_set = True
                self._unset.release()
            elif threading.get_ident() != self._thread:
                self._task.loop.call_soon_threadsafe(self._wake)
            else:
                self._wake()

    def wait(self, timeout_s: float | None) -> None:
        """Returns when the signal is set, or after the timeout. It cannot be used again."""
        if self._task is None:
            self._unset.acquire(timeout=-1 if timeout_s is None else max(0.0, timeout_s))
        elif timeout_s is None:
            self._task.suspend(self)
        else:
            timer = self._task.loop.call_later(timeout_s, self._wake)
            try:
                self._task.suspend(self)
            finally:
                timer.cancel()

    def _wake(self) -> None:
        self.is_set = True
        if self._future is not None and not self._future.done():
            self._future.set_result(None)

    def _new_future(self) -> asyncio.Future[None]:
        self._future = asyncio.get_running_loop().create_future()
        return self._future


def sleep(seconds: float) -> None:
    """Pauses the caller."""
    Signal().wait(seconds)


def wait_for_descriptor(descriptor: int, timeout_s: float, *, to_write: bool = False) -> None:
    """Returns when a descriptor is readable or writable, or after the timeout."""
    if (task := _running.task) is None:
        poller = select.poll()
        poller.register(descriptor, select.POLLOUT if to_write else select.POLLIN)
        poller.poll(timeout_s * 1000)
        return
    loop, ready = task.loop, Signal()
    (loop.add_writer if to_write else loop.add_reader)(descriptor, ready._wake)
    try:
        ready.wait(timeout_s)
    finally:
        (loop.remove_writer if to_write else loop.remove_reader)(descriptor)


def in_thread(call: Callable[[], Result], timeout_s: float | None = None) -> Result:
    """Runs a blocking function on a new thread. Raises its error, or TimeoutError.

    The loop's executor is not used, because its threads may all be waiting for the caller.
    """
    outcome, ended = Future[Result](), Signal()

    def run() -> None:
        try:
            outcome.set_result(call())
        except BaseException as error:
            outcome.set_exception(error)
        ended.set()

    context = copy_context()
    threading.Thread(target=context.run, args=(run,), name="holdfast-call", daemon=True).start()
    ended.wait(timeout_s)
    return outcome.result(0)


def off_loop(call: Callable[[], Result]) -> Result:
    """Runs a blocking function: on a new thread if the caller is on a loop, and otherwise here."""
    return call() if _running.task is None else in_thread(call)


class Slots:
    """A semaphore for the calls on each event loop. It does not limit ordinary threads.

    Each loop has its own slots, because a blocked or stopped loop would never release shared ones.
    """

    def __init__(self, count: int) -> None:
        self._count = count
        self._queues: dict[Loop, tuple[set[Signal], deque[Signal]]] = {}
        """For each event loop, the calls that hold a slot, and those that wait for one."""

    @contextmanager
    def taken(self) -> Iterator[None]:
        """Holds a slot for the duration of the block. Waiting callers are served in order."""
        if (loop := current_loop()) is None:
            yield
            return
        holders, waiters = self._queues.setdefault(loop, (set(), deque()))
        turn = Signal()
        try:
            if len(holders) < self._count:
                holders.add(turn)
            else:
                waiters.append(turn)
                turn.wait(None)  # The wait is bounded by the holders' deadlines.
            yield
        finally:
            (holders if turn in holders else waiters).remove(turn)
            if waiters and len(holders) < self._count:
                holders.add(following := waiters.popleft())
                following.set()
            elif not holders:
                del self._queues[loop]

    def take_until_end(self) -> None:
        """Holds a slot until the call on the loop ends, unless it has one already."""
        if (task := _running.task) is not None and self not in task.held:
            task.held.setdefault(self, ExitStack()).enter_context(self.taken())
