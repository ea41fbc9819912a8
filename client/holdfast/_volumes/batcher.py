"""Sends the concurrent metadata operations of one client in shared batches."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from threading import RLock
from typing import Generic, TypeVar

from holdfast.errors import DeadlineExceeded, HoldfastError, Internal, OutcomeUnknown
from holdfast_kvstore.cluster.sites import not_now
from holdfast_kvstore.errors import from_wire, to_wire
from holdfast_kvstore.objects.limits import BATCH_OPERATIONS_MAX
from holdfast_kvstore.reasons import ROUTES, Reason
from holdfast_kvstore.runtime.waiting import Loop, Signal, current_loop, monotonic
from holdfast_proto import namespace_pb2 as ns

Operation = TypeVar("Operation", ns.WriteOperation, ns.ReadOperation)
Outcome = ns.OperationResult | HoldfastError
_Value = TypeVar("_Value")
_BATCH_BYTES_MAX = 512 << 10
_IN_FLIGHT_MAX = 2
"""The most batches in flight. It is low so that operations queue up and form large batches."""


@dataclass(slots=True, eq=False)
class _Call(Generic[Operation]):
    operations: Sequence[Operation]
    nbytes: int
    outcomes: list[Outcome] = field(default_factory=list)
    is_queued: bool = True
    is_done: bool = False
    failure: HoldfastError | None = None
    """Why the operations without an outcome got no response."""
    signal: Signal | None = None

    def wake(self) -> None:
        if self.signal is not None:
            self.signal.set()


@dataclass(slots=True)
class _Queue(Generic[Operation]):
    calls: deque[_Call[Operation]] = field(default_factory=deque)
    in_flight: int = 0


class Batcher(Generic[Operation]):
    """Batches concurrent operations without a thread: the first waiting caller sends for all.

    Threads share one queue. Each event loop has its own, because a blocked or stopped loop must not
    hold up other callers.

    Args:
        send: Sends one batch, and returns the results of its first operations.
        wait_s: How long an operation may wait for its turn.
    """

    def __init__(self, send: Callable[[list[Operation]], ns.BatchResults], wait_s: float) -> None:
        self._send: Callable[[list[Operation]], ns.BatchResults] = send
        self._wait_s = wait_s
        self._lock = RLock()  # Reentrant, because a finalizer may end the call of a closed loop.
        self._queues: dict[Loop | None, _Queue[Operation]] = {}

    def run(self, operations: Sequence[Operation]) -> list[Outcome]:
        """Runs the operations in order. Once one gets no response, the rest fail with it."""
        outcomes: list[Outcome] = []
        sizes = [operation.ByteSize() for operation in operations]
        for part in split_by_size(sizes, _BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX):
            call = _Call(operations[part], sum(sizes[part]))
            self._complete(call)
            outcomes += call.outcomes
            if (
                len(outcomes) < len(operations)
                and call.failure is None
                and any(map(route_of, call.outcomes))
            ):
                # Later operations must not overtake one that has to be sent again.
                held_back = not_now("an earlier operation must be sent again")
                return outcomes + [held_back] * (len(operations) - len(outcomes))
            if call.failure is not None:
                failure = from_wire(*to_wire(call.failure))  # each thread gets its own traceback
                return outcomes + [failure] * (len(operations) - len(outcomes))
        return outcomes

    def _complete(self, call: _Call[Operation]) -> None:
        loop, deadline_s = current_loop(), monotonic() + self._wait_s
        taken: list[_Call[Operation]] = []
        with self._lock:
            if (queue := self._queues.get(loop)) is None:
                queue = self._queues[loop] = _Queue()
            queue.calls.append(call)
        try:
            if taken := self._wait_for_turn(queue, call, deadline_s):
                self._send_all(taken)
        finally:
            with self._lock:
                if call.is_queued:
                    queue.calls.remove(call)
                queue.in_flight -= bool(taken)
                for each in taken:
                    each.is_done = True
                    each.wake()
                _pass_turn(queue)
                is_idle = not queue.calls and not queue.in_flight
                if loop is not None and is_idle and self._queues.get(loop) is queue:
                    del self._queues[loop]

    def _wait_for_turn(
        self, queue: _Queue[Operation], call: _Call[Operation], deadline_s: float
    ) -> list[_Call[Operation]]:
        """Waits, and returns the batch that this caller must send, or [] if `call` has ended."""
        while True:
            with self._lock:
                if call.is_done:
                    return []
                if not call.is_queued:
                    # Another caller is sending this call, and that send has its own deadline.
                    wait_s = self._wait_s
                elif queue.in_flight < _IN_FLIGHT_MAX and queue.calls[0] is call:
                    return _take(queue)
                elif (wait_s := deadline_s - monotonic()) <= 0:
                    call.failure = DeadlineExceeded(
                        f"the operation was not sent within {self._wait_s:g} s, because the "
                        "metadata cluster did not finish earlier ones"
                    )
                    return []
                call.signal = signal = Signal()
            signal.wait(wait_s)

    def _send_all(self, calls: list[_Call[Operation]]) -> None:
        operations = [operation for call in calls for operation in call.operations]
        outcomes: list[Outcome] = []
        failure: HoldfastError = OutcomeUnknown("the caller that sent this operation was stopped")
        try:
            while len(outcomes) < len(operations):
                results = self._send(operations[len(outcomes) :]).results
                if not results:
                    raise Internal("the metadata node responded to a batch without any result")
                outcomes += map(outcome_of, results)
        except HoldfastError as error:
            failure = error
        finally:
            first = 0
            for call in calls:
                call.outcomes = outcomes[first : first + len(call.operations)]
                first += len(call.operations)
                if first > len(outcomes):
                    call.failure = failure


def _take(queue: _Queue[Operation]) -> list[_Call[Operation]]:
    taken: list[_Call[Operation]] = []
    count = nbytes = 0
    while queue.calls:
        count += len(queue.calls[0].operations)
        nbytes += queue.calls[0].nbytes
        if taken and (count > BATCH_OPERATIONS_MAX or nbytes > _BATCH_BYTES_MAX):
            break
        taken.append(queue.calls.popleft())
        taken[-1].is_queued = False
    queue.in_flight += 1
    _pass_turn(queue)
    return taken


def _pass_turn(queue: _Queue[Operation]) -> None:
    if queue.calls and queue.in_flight < _IN_FLIGHT_MAX:
        queue.calls[0].wake()


def split_by_size(
    sizes: Sequence[int], bytes_max: int, count_max: int | None = None
) -> Iterator[slice]:
    """Splits items into consecutive groups within the limits. An oversized item stays alone."""
    first = nbytes = 0
    for index, size in enumerate(sizes):
        if index > first and (nbytes + size > bytes_max or index - first == count_max):
            yield slice(first, index)
            first, nbytes = index, 0
        nbytes += size
    if sizes:
        yield slice(first, None)


def outcome_of(result: ns.OperationResult) -> Outcome:
    """Returns a result, or the error that it holds."""
    if result.HasField("error"):
        return from_wire(result.error.code, result.error.message, result.error.details)
    return result


def route_of(outcome: Outcome) -> Reason | None:
    """Returns why an operation on a shared volume has to be sent again, or None."""
    reason = outcome.reason if isinstance(outcome, HoldfastError) else None
    return reason if reason in ROUTES else None


def checked(outcome: _Value | HoldfastError) -> _Value:
    """Returns a result, or raises an error."""
    if isinstance(outcome, HoldfastError):
        raise outcome
    return outcome
