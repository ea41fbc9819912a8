"""Schedules the transfers of one direction, which share a stream and staging memory."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterator
from queue import SimpleQueue
from threading import Event, RLock, Thread

from holdfast._completions import run_callback
from holdfast._gpu.piece import CallCluster, Piece, Route, Step
from holdfast._gpu.staging import slot_bytes_of
from holdfast._gpu.transfer import (
    BUSY,
    CANCELLED,
    DEVICE_ERROR,
    NOT_TRIED,
    STREAM_BUSY,
    TIMED_OUT,
    Failure,
    Transfer,
)
from holdfast._native_errors import translated
from holdfast.errors import Busy, Closed, DeadlineExceeded, HoldfastError, Unsupported
from holdfast_native import NativeError

_LOG = logging.getLogger("holdfast")
KERNEL_S_MAX = 30.0
"""How long to wait for a kernel, which cannot be cancelled and normally takes milliseconds."""
STREAM_POLL_S = 0.0005
_DEADLINE_POLL_S = 0.01
_TRANSFERS_MAX = 4_096


class TransferQueue:
    """Runs transfers round-robin, a piece at a time, so that a large one does not delay the others.

    Starting a transfer never blocks. A worker thread runs the steps of pieces, and waits only for
    its own kernels, outside the lock. A timer thread checks deadlines and polls callers' streams,
    so that a busy stream blocks no other transfer and its own transfer can still be cancelled.
    """

    def __init__(self, name: str, route: Route, stream_wait_s: float, stop_at_miss: bool) -> None:
        self.staging = route.staging
        self.stream_wait_s = stream_wait_s
        self.direct_blocks = 0
        self.staged_blocks = 0
        self._name = name
        self._route = route
        self._stop_at_miss = stop_at_miss
        self._lock = RLock()
        self._transfers: dict[Transfer, list[Piece]] = {}
        """The transfers that have not ended, each with its pieces in flight."""
        self._waiting: dict[Transfer, None] = {}
        """The transfers that wait for staging memory, in round-robin order."""
        self._stalled: set[Transfer] = set()
        """The transfers that wait for their caller's stream."""
        self._callbacks: list[Callable[[], object]] = []
        """The done-callbacks to run once the lock is released."""
        self._runnable: SimpleQueue[Piece | None] = SimpleQueue()
        """The pieces that can take their next step. The staging memory bounds their number."""
        self._wake_timer = Event()
        self._is_closed = False
        self._has_warned = False
        self._worker = Thread(target=self._work, name=f"holdfast-gpu-{name}", daemon=True)
        self._timer = Thread(target=self._watch, name=f"holdfast-gpu-{name}-timer", daemon=True)
        self._worker.start()
        self._timer.start()

    def start(self, transfer: Transfer) -> None:
        """Starts a transfer. Raises Busy or Closed."""
        request = transfer.request
        with self._changing():
            if self._is_closed:
                raise Closed("the Gpu object of this memory is closed: register the memory again")
            if len(self._transfers) >= _TRANSFERS_MAX:
                raise Busy(f"{_TRANSFERS_MAX} {self._name}s of GPU memory are already in flight")
            try:
                request.segments._native.acquire()
            except NativeError as error:
                raise translated(error) from error
            self._transfers[transfer] = []
            # Puts and GPUDirect gets must wait for the caller's earlier GPU work. A staged get can
            # start at once, because at first it writes only to staging memory.
            if not transfer.is_ready() and (request.is_put or request.may_go_direct):
                self._stall(transfer)
            else:
                self._waiting[transfer] = None
            self._end_if_settled(transfer)

    def when_done(self, transfer: Transfer, callback: Callable[[], object]) -> None:
        """Calls `callback` once the transfer has ended, or immediately if it has."""
        with self._lock:
            if not transfer.ended.is_set():
                transfer.callbacks.append(callback)
                return
        run_callback(callback)

    def cancel(self, transfer: Transfer) -> None:
        """Ends a transfer, and waits for its kernel if one is running. Raises DeadlineExceeded."""
        with self._changing():
            self._stop(transfer, CANCELLED)
        if not transfer.ended.wait(KERNEL_S_MAX):
            raise self.stuck()

    def stuck(self) -> DeadlineExceeded:
        return DeadlineExceeded(
            f"a GPU kernel of a {self._name} has not ended after {KERNEL_S_MAX:g} s, and may still "
            "use the call's memory: check that the GPU works"
        )

    def close(self) -> None:
        with self._changing():
            self._is_closed = True
            for transfer in list(self._transfers):
                self._stop(transfer, CANCELLED)
        self._runnable.put(None)
        self._wake_timer.set()
        self._timer.join(KERNEL_S_MAX)
        self._worker.join(KERNEL_S_MAX)
        if self._worker.is_alive():
            _LOG.error("a GPU copy did not complete, so its staging memory is not released")
        else:
            self.staging.close()
            self._route.stream.close()

    # ------------------------------------------------------------------------ threads

    def _work(self) -> None:
        while (piece := self._runnable.get()) is not None:
            self._advance(piece)
            del piece  # Otherwise this idle thread would keep the caller's memory alive.

    def _advance(self, piece: Piece) -> None:
        with self._lock:
            if piece.has_ended:
                return
            piece.is_running = True
        try:
            step = next(piece.steps, None)
            with self._changing():
                self._take_step(piece, step)
                piece.is_running = False
        except Exception as error:  # CuPy's errors have no common base class.
            with self._changing():
                self._fail(piece, error)

    def _watch(self) -> None:
        while not self._is_closed:
            poll_s = STREAM_POLL_S if self._stalled else _DEADLINE_POLL_S
            self._wake_timer.wait(poll_s if self._stalled or self._waiting else None)
            self._wake_timer.clear()
            self._check_waits()

    def _check_waits(self) -> None:
        with self._changing(wakes_timer=False):
            for transfer in list(self._stalled):
                if transfer.is_ready():
                    self._resume(transfer)
                elif transfer.stalled_s() > self.stream_wait_s:
                    self._stop(transfer, STREAM_BUSY)
            for transfer in [it for it in self._waiting if it.remaining_s() <= 0]:
                transfer.give_up_rest(TIMED_OUT)
                self._end_if_settled(transfer)

    # ------------------------------------------------------------------------ under the lock

    @contextlib.contextmanager
    def _changing(self, *, wakes_timer: bool = True) -> Iterator[None]:
        """Holds the lock. On exit, it starts the pieces that fit, and runs pending callbacks."""
        with self._lock:
            yield
            self._take_turns()
            if wakes_timer and (self._stalled or self._waiting):
                self._wake_timer.set()
            callbacks, self._callbacks = self._callbacks, []
        for callback in callbacks:
            run_callback(callback)

    def _take_turns(self) -> None:
        while (transfer := next(iter(self._waiting), None)) is not None:
            count = min(transfer.piece_blocks, transfer.left)
            nbytes = count * slot_bytes_of(transfer.request.segments.block_bytes)
            offset = self.staging.take(nbytes, is_early=transfer.is_early)
            if offset is None and transfer.is_early:
                del self._waiting[transfer]
                self._stall(transfer)
                continue
            if offset is None:
                return  # Wait for room for a whole piece. Smaller pieces would be slower.
            piece = Piece(transfer, count, self._route, offset)
            self._transfers[transfer].append(piece)
            transfer.begun += count
            del self._waiting[transfer]
            if transfer.left:
                self._waiting[transfer] = None
            self._runnable.put(piece)

    def _take_step(self, piece: Piece, step: Step | None) -> None:
        transfer = piece.transfer
        if transfer.stopped is not None and not transfer.request.is_put:
            piece.discard()  # The get was stopped before these blocks were complete.
        if step is None or transfer.stopped is not None:
            self._end(piece, transfer.stopped)
        elif not isinstance(step, CallCluster):
            if transfer.is_ready():
                self._runnable.put(piece)
            else:
                piece.is_parked = True
                self._stall(transfer)
        elif (remaining_s := transfer.remaining_s()) <= 0:
            self._end(piece, TIMED_OUT)
        else:
            deadline_s = min(remaining_s, transfer.request.deadline_s)
            piece.call = transfer.request.start_call(step.places, step.segments, deadline_s)
            piece.call.add_done_callback(lambda _call: self._runnable.put(piece))

    def _fail(self, piece: Piece, error: Exception) -> None:
        if isinstance(error, Busy):
            self._end(piece, BUSY)
        elif isinstance(error, HoldfastError) and not isinstance(error, Unsupported):
            piece.transfer.error = error
            self._stop(piece.transfer, CANCELLED)
            self._end(piece, CANCELLED)
        else:
            level = logging.DEBUG if self._has_warned else logging.ERROR
            self._has_warned = True
            text = "a GPU copy failed (%s): the keys of such %ss have the reason device_error"
            _LOG.log(level, text, error, self._name)
            self._end(piece, DEVICE_ERROR)

    def _stall(self, transfer: Transfer) -> None:
        transfer.stall()
        self._stalled.add(transfer)

    def _resume(self, transfer: Transfer) -> None:
        transfer.resume()
        self._stalled.remove(transfer)
        if transfer.left:
            self._waiting[transfer] = None
        for piece in self._transfers[transfer]:
            if piece.is_parked:
                piece.is_parked = False
                self._runnable.put(piece)

    def _stop(self, transfer: Transfer, failure: Failure) -> None:
        """Fails every block that has no status yet. The worker thread ends a running piece."""
        transfer.stopped = transfer.stopped or failure
        transfer.give_up_rest(failure)
        for piece in [it for it in self._transfers.get(transfer, ()) if not it.is_running]:
            if piece.call is not None:
                piece.call.cancel()
            self._end(piece, failure)
        self._end_if_settled(transfer)

    def _end(self, piece: Piece, failure: Failure | None) -> None:
        transfer = piece.transfer
        if failure is not None:
            piece.give_up(failure)
        # The generator and the call form reference cycles that keep the caller's memory alive.
        piece.steps.close()
        piece.has_ended, piece.call = True, None
        self.staging.give_back(piece.offset)
        self._transfers[transfer].remove(piece)
        transfer.statuses[piece.places] = piece.statuses
        transfer.reasons.update(piece.reasons)
        good_blocks = piece.good_blocks
        transfer.direct_blocks += piece.direct_blocks
        transfer.staged_blocks += good_blocks - piece.direct_blocks
        if self._stop_at_miss and good_blocks < len(piece.places):
            # If no node answered this piece, the remaining blocks fail with the same reason.
            transfer.give_up_rest(piece.unanswered() or NOT_TRIED)
        self._end_if_settled(transfer)

    def _end_if_settled(self, transfer: Transfer) -> None:
        if transfer.left:
            return
        self._waiting.pop(transfer, None)
        if transfer in self._transfers and not self._transfers[transfer]:
            del self._transfers[transfer]
            self._stalled.discard(transfer)
            self.direct_blocks += transfer.direct_blocks
            self.staged_blocks += transfer.staged_blocks
            transfer.end()
            self._callbacks += transfer.callbacks
            transfer.callbacks.clear()
