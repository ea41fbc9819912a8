"""A queue of transfers in one direction, which share slots of host memory."""

from __future__ import annotations

import logging
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from queue import SimpleQueue
from threading import Condition, Thread
from typing import Any

import numpy as np
import numpy.typing as npt

from holdfast import Pending, Segments, Space
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.pending_call import Outcome, PendingCall
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines.vllm.gpu.device import BLOCKS_MAX, DeviceStream
from holdfast.engines.vllm.gpu.device_move import DeviceMove, Piece
from holdfast.engines.vllm.gpu.direct_pages import DirectPages
from holdfast.engines.vllm.gpu.staging import Staging
from holdfast.engines.vllm.step import Blocks
from holdfast.errors import DeadlineExceeded

_WAITING_MAX = 4_096
"""Moves that wait for slots; a further one is given up at once."""
_PIECES_AT_ONCE = 4
"""Pieces that share the slots: while one is copied, others are on the wire."""
SLOTS_MAX = _PIECES_AT_ONCE * BLOCKS_MAX
"""More of them would only be more calls at once."""
_CALL_S_MIN = 0.001
_ON_ANY_WAY = frozenset({"absent", "busy", "cancelled"})
"""Reasons that staging would not change."""
_JOIN_S = 10.0


class TransferQueue(ABC):
    """Moves take turns, a piece at a time, so that a large one does not keep the others waiting.

    The engine's thread starts what has slots at once and never waits; all further steps are taken
    by a thread of the queue: it copies, and begins the next pieces. `_condition` guards moves,
    pieces and slots; no copy is waited for while it is held.

    Where NICs reach the pages, a piece is first moved in place. If a block finds no way by RDMA,
    or has other bytes than it should, the piece goes through its slots after all.
    """

    what = ""
    """For the names of counters and threads."""

    def __init__(
        self,
        stream: DeviceStream,
        staging: Staging,
        deadline_s: float,
        counters: Counters,
        log: logging.Logger,
        direct: DirectPages | None,
    ) -> None:
        """deadline_s: of one move."""
        self._stream = stream
        self._staging = staging
        self._direct = direct
        self._deadline_s = deadline_s
        self._counters = counters
        self._log = log
        self._warned = False
        self._stalled_s = 0.0
        self._stalled_since: float | None = None
        self._piece_blocks = max(1, min(BLOCKS_MAX, staging.slots // _PIECES_AT_ONCE))
        self._condition = Condition()
        self._waiting: deque[DeviceMove] = deque()
        self._steps: SimpleQueue[Piece | None] = SimpleQueue()
        self._thread = Thread(target=self._run, name=f"holdfast-{self.what}", daemon=True)
        self._thread.start()

    def start(self, handle: SpaceHandle, blocks: Blocks, after: Any) -> DeviceMove:
        """Starts to move `blocks`. after: a mark that copies wait for."""
        move = DeviceMove(self, handle, blocks, after, self._deadline_s)
        with self._condition:
            if len(self._waiting) < _WAITING_MAX:
                self._waiting.append(move)
                self._take_turns()
            else:
                self._drop(move, "busy")
        return move

    def stalled_s(self) -> float:
        """Seconds that this queue's thread has waited for the engine's own work so far."""
        with self._condition:
            since = self._stalled_since
            return self._stalled_s + (0.0 if since is None else time.monotonic() - since)

    def give_up(self, move: DeviceMove) -> None:
        """The deadline of `move` is over: what is in no piece yet will not be."""
        with self._condition:
            self._drop(move, "deadline_exceeded")

    def cancel(self, move: DeviceMove) -> None:
        """Ends `move`; nothing touches its pages once this returns."""
        with self._condition:
            # Ended first, so that no further copy begins.
            self._drop(move, "cancelled", also_begun=True)
            for piece in move.pieces:
                if piece.call is not None:
                    piece.call.cancel()
            # As long as the engine's own work on the GPU and the copy behind it: neither can be
            # taken back.
            self._condition.wait_for(lambda: not move.copying)

    def wait_until_idle(self) -> None:
        """A kernel may still sum the pages of a cancelled move. Raises DeadlineExceeded."""
        staging = self._staging
        with self._condition:
            if not self._condition.wait_for(lambda: staging.free == staging.slots, _JOIN_S):
                raise DeadlineExceeded(
                    f"a {self.what} still uses the KV cache after {_JOIN_S} s: check that the GPU "
                    "works, then try again"
                )

    def close(self) -> None:
        """Ends the thread and lets the memory go; nothing is under way any more."""
        self._steps.put(None)
        self._thread.join(_JOIN_S)
        if self._thread.is_alive():
            self._log.error("a GPU copy did not complete, so its staging memory is not released")
            return
        self._stream.close()
        self._staging.close()

    # ------------------------------------------------------------------------ of each direction

    @abstractmethod
    def _begin(self, piece: Piece) -> None:
        """The first step of a piece that just got its slots. Under the lock; never waits."""

    @abstractmethod
    def _step(self, piece: Piece) -> None:
        """The next step of a piece, on the queue's thread; the last one ends it."""

    @abstractmethod
    def _direct_call(self, piece: Piece, pages: Segments) -> Callable[[Space], Pending[Any]]:
        """What moves a piece in place; the engine's work before it has ended."""

    @abstractmethod
    def _is_intact(self, piece: Piece, pages: Segments, outcome: Outcome) -> bool:
        """Whether the bytes that were moved in place match their checksums."""

    # ------------------------------------------------------------------------ parts of the above

    def _take_turns(self) -> None:
        while self._waiting:
            move = self._waiting[0]
            if move.remaining_s() <= 0:
                self._drop(move, "deadline_exceeded")
            count = min(self._piece_blocks, move.left)
            if count > self._staging.free:
                return  # whoever is next gets a whole piece: many small ones would cost more
            self._waiting.popleft()
            if count:
                piece = move.take(self._staging.take(count))
                if move.left:
                    self._waiting.append(move)
                if self._direct is not None and self._direct.allows_call:
                    piece.pages = self._direct.segments(piece.blocks)
                    self._steps.put(piece)
                else:
                    self._begin(piece)

    def _called(self, piece: Piece, call: PendingCall) -> None:
        piece.call = call
        call.when_done(lambda: self._steps.put(piece))

    def _run(self) -> None:
        while (piece := self._steps.get()) is not None:
            try:
                if piece.pages is None:
                    self._step(piece)
                elif piece.call is None:
                    self._begin_direct(piece, piece.pages)
                else:
                    self._end_direct(piece, piece.pages, piece.call)
            except Exception as error:  # the device's own errors, of which this knows nothing
                self._failed(piece, error)

    def _wait_for_engine(self, piece: Piece) -> None:
        with self._condition:
            self._stalled_since = time.monotonic()
        try:
            self._stream.wait(piece.move.after)
        finally:
            with self._condition:
                self._stalled_s, self._stalled_since = self.stalled_s(), None

    def _begin_direct(self, piece: Piece, pages: Segments) -> None:
        # A NIC knows nothing of the GPU's streams.
        self._wait_for_engine(piece)
        call = self._direct_call(piece, pages)
        with self._condition:
            if piece.move.over:
                self._end_unmoved(piece)
            else:
                self._called(piece, piece.move.handle.attempt(piece.blocks.keys, call))

    def _end_direct(self, piece: Piece, pages: Segments, call: PendingCall) -> None:
        assert self._direct is not None
        outcome = call.outcome()
        is_final = outcome.reasons.keys() <= _ON_ANY_WAY
        if not is_final:
            self._direct.pause()
            # A second try that runs out of time would lose what the first has got.
            is_final = piece.move.remaining_s() < outcome.seconds
        if is_final and call.asked and self._is_intact(piece, pages, outcome):
            piece.move.handle.note(self.what, outcome)
            self._counters.add(f"{self.what}_blocks_direct", int(outcome.good.sum()))
            self._end(piece, outcome.good, outcome.reasons)
            return
        with self._condition:
            piece.pages = piece.call = None
            if piece.move.over:
                self._end_unmoved(piece)
            else:
                self._begin(piece)

    def _end_unmoved(self, piece: Piece) -> None:
        self._end(piece, np.zeros(len(piece.slots), dtype=np.bool_), {})

    def _copy(self, piece: Piece, places: Sequence[int], *, into_pages: bool) -> None:
        """Copies the blocks at `places` of `piece`, unless its move is over."""
        with self._condition:
            if piece.move.over or not len(places):
                return
            piece.move.copying += 1
        ids = [piece.blocks.ids[place] for place in places]
        slots = [piece.slots[place] for place in places]
        try:
            if into_pages:
                self._wait_for_engine(piece)
            self._stream.copy(
                piece.blocks.group, ids, slots, piece.move.after, into_pages=into_pages
            )
        finally:
            with self._condition:
                piece.move.copying -= 1
                self._condition.notify_all()

    def _end(self, piece: Piece, good: npt.NDArray[np.bool_], reasons: Mapping[str, int]) -> None:
        with self._condition:
            self._staging.give(piece.slots)
            self._condition.notify_all()
            piece.move.report(piece, good, reasons)
            if not good.all():
                # What stands behind a gap in a prefix is of no use.
                self._drop(piece.move, "not_tried")
            self._take_turns()

    def _failed(self, piece: Piece, error: Exception) -> None:
        if not self._warned:
            self._warned = True
            self._log.error(
                "a GPU copy failed (%s): such %ss are counted as device_error",
                error,
                self.what,
            )
        blocks = len(piece.slots)
        self._counters.bad(self.what, blocks, "device_error")
        self._end(piece, np.zeros(blocks, dtype=np.bool_), {"device_error": blocks})

    def _drop(self, move: DeviceMove, why: str, *, also_begun: bool = False) -> None:
        self._counters.bad(self.what, move.left, why)  # what was begun is counted by its call
        move.drop(why, also_begun=also_begun)


class LoadQueue(TransferQueue):
    """Out of the cluster into slots, then into pages, and only what was found."""

    what = "load"

    def _begin(self, piece: Piece) -> None:
        move = piece.move
        segments = self._staging.segments(piece.slots, move.handle.block_bytes)
        self._called(piece, move.handle.get(piece.blocks.keys, segments, _call_s(piece)))

    def _step(self, piece: Piece) -> None:
        assert piece.call is not None
        outcome = piece.call.outcome()
        self._copy(piece, np.flatnonzero(outcome.good).tolist(), into_pages=True)
        self._end(piece, outcome.good, outcome.reasons)

    def _direct_call(self, piece: Piece, pages: Segments) -> Callable[[Space], Pending[Any]]:
        return lambda space: space.futures.get(piece.blocks.keys, pages, deadline=_call_s(piece))

    def _is_intact(self, piece: Piece, pages: Segments, outcome: Outcome) -> bool:
        found = self._stream.checksums(piece.blocks.group, piece.blocks.ids)
        return bool(np.equal(found, pages.device_checksums())[outcome.good].all())


class SaveQueue(TransferQueue):
    """Out of pages into slots, then into the cluster."""

    what = "save"

    def _begin(self, piece: Piece) -> None:
        self._steps.put(piece)

    def _step(self, piece: Piece) -> None:
        if piece.call is not None:
            outcome = piece.call.outcome()
            self._end(piece, outcome.good, outcome.reasons)
            return
        self._copy(piece, range(len(piece.slots)), into_pages=False)
        with self._condition:
            if not piece.move.over:
                self._put(piece)
                return
        self._end_unmoved(piece)

    def _put(self, piece: Piece) -> None:
        move, blocks = piece.move, piece.blocks
        segments = self._staging.segments(piece.slots, move.handle.block_bytes)
        self._called(
            piece, move.handle.put(blocks.keys, segments, blocks.first_position, _call_s(piece))
        )

    def _direct_call(self, piece: Piece, pages: Segments) -> Callable[[Space], Pending[Any]]:
        blocks = piece.blocks
        pages.set_device_checksums(self._stream.checksums(blocks.group, blocks.ids))
        return lambda space: space.futures.put(
            blocks.keys, pages, blocks.first_position, deadline=_call_s(piece)
        )

    def _is_intact(self, piece: Piece, pages: Segments, outcome: Outcome) -> bool:
        return True  # data nodes have compared


def _call_s(piece: Piece) -> float:
    """Time of a call that begins now."""
    return max(_CALL_S_MIN, piece.move.remaining_s())
