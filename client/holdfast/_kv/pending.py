"""A call in flight, as the futures form returns it."""

from __future__ import annotations

from collections.abc import Callable
from threading import Lock
from typing import Generic, TypeVar, cast

from holdfast._completions import Completions
from holdfast._kv.call import Call
from holdfast._native_errors import translated
from holdfast.errors import DeadlineExceeded, InvalidArgument
from holdfast_native import NativeError

R = TypeVar("R")
_NOTHING = object()
TIMEOUT_S_MAX = 1e9
"""The longest timeout that `Pending.result` accepts."""


class Pending(Generic[R]):
    """A call in flight. It makes progress whether or not a thread waits for it.

        pending = space.futures.get(keys, segments)
        ...
        result = pending.result()

    Its memory is in use until it is done. Every method raises ForkedError in a forked child.
    """

    def __init__(self, call: Call[R], completions: Completions) -> None:
        self._call = call
        self._completions = completions
        self._operation = call.start(False)
        self._lock = Lock()
        self._result: object = _NOTHING

    def done(self) -> bool:
        """Returns whether the call has completed, timed out or been cancelled."""
        try:
            return self._operation.done
        except NativeError as error:
            raise translated(error) from error

    def result(self, timeout: float | None = None) -> R:
        """Waits for the call and returns its result. Ctrl-C during the wait cancels the call.

        Args:
            timeout: Seconds to wait. None waits until the call's own deadline.

        Raises:
            DeadlineExceeded: The timeout has passed. The call continues, and can be awaited again.
            InvalidArgument: The timeout is negative or not a number.
        """
        if self._result is _NOTHING:
            if timeout is not None:
                self._wait(timeout)
            else:
                self._give_way()
            found = self._call.finish(self._operation)
            with self._lock:
                if self._result is _NOTHING:
                    self._result = found
        return cast(R, self._result)

    def _give_way(self) -> None:
        try:
            self._completions.give_way(self._operation, self._call.arguments[-1] / 1000)
        except NativeError as error:
            raise translated(error) from error

    def _wait(self, timeout_s: float) -> None:
        check_timeout(timeout_s)
        try:
            ended = self._operation.wait(int(timeout_s * 1000))
        except NativeError as error:
            raise translated(error) from error
        except BaseException:
            self._operation.cancel()
            raise
        if not ended:
            raise still_in_flight(timeout_s)

    def cancel(self) -> None:
        """Cancels the call. Unfinished keys get `Status.CANCELLED`.

        After this returns, nothing writes to the call's segments and `result` does not block.
        """
        try:
            self._operation.cancel()
        except NativeError as error:
            raise translated(error) from error

    def add_done_callback(self, callback: Callable[[Pending[R]], object]) -> None:
        """Calls `callback(self)` when the call is done, or immediately if it already is.

        Args:
            callback: A short function, which may run on any thread. Its exceptions are logged.
        """
        check_callback(callback)
        self._completions.call_back(self._operation, lambda: callback(self))

    def __repr__(self) -> str:
        return f"<Pending: {'done' if self.done() else 'in flight'}>"


def check_timeout(timeout_s: float) -> None:
    """Raises InvalidArgument unless `Pending.result` accepts the timeout."""
    try:
        possible = 0 <= timeout_s <= TIMEOUT_S_MAX
    except (TypeError, ValueError):  # Comparing a NumPy array raises ValueError.
        possible = False
    if not possible:
        raise InvalidArgument(
            f"timeout is {timeout_s!r}, it must be 0 to {TIMEOUT_S_MAX} seconds, or None"
        )


def check_callback(callback: object) -> None:
    """Raises InvalidArgument unless `callback` can be called."""
    if not callable(callback):
        raise InvalidArgument(
            f"callback is a {type(callback).__name__}, it must be a function that takes the Pending"
        )


def still_in_flight(timeout_s: float) -> DeadlineExceeded:
    """Returns the error for a wait that timed out while its call was in flight."""
    return DeadlineExceeded(
        f"the call is still in flight after {timeout_s} s: wait longer, or cancel it"
    )
