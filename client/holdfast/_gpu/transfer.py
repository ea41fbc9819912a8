"""One transfer of blocks between a GPU's pages and the cluster."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from threading import Event
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt

from holdfast import Segments
from holdfast.engines._core.pending_call import Outcome, PendingCall
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines.vllm.step import Blocks

if TYPE_CHECKING:
    from holdfast.engines.vllm.gpu.transfer_queue import TransferQueue


@dataclass(slots=True, eq=False)
class Piece:
    """Blocks of one move that have slots."""

    move: DeviceMove
    begin: int
    """Place of the first one in its move."""
    blocks: Blocks
    slots: Sequence[int]
    call: PendingCall | None = None
    """The call that reads into the slots or writes out of them."""
    pages: Segments | None = None
    """Set while NICs are to move its blocks in place; the slots wait in case that fails."""


class DeviceMove:
    """A `Moving` that goes on by itself, in pieces. All but `done`, `outcome` and `cancel` belongs
    to its queue, and is used under the queue's lock."""

    def __init__(
        self,
        queue: TransferQueue,
        handle: SpaceHandle,
        blocks: Blocks,
        after: Any,
        deadline_s: float,
    ) -> None:
        """after: what the engine had given the GPU to do when it asked for this."""
        self.handle = handle
        self.blocks = blocks
        self.after = after
        self.pieces: list[Piece] = []
        """Those under way."""
        self.begun = 0
        """Blocks, from the first on, that are or were in a piece."""
        self.copying = 0
        """Pieces whose copy was given to the GPU and has not ended."""
        self._queue = queue
        self._good = np.zeros(len(blocks.ids), dtype=np.bool_)
        self._reasons: Counter[str] = Counter()
        self._open = len(blocks.ids)
        self._ended = Event()
        self._began = time.monotonic()
        self._until = self._began + deadline_s
        self._seconds = 0.0
        self._stalled_s = queue.stalled_s()
        self._end_if_all_reported()

    # ------------------------------------------------------------------------ of the engine

    def done(self) -> bool:
        """Whether it has ended; nothing touches the engine's memory from then on."""
        if not self._ended.is_set() and self.remaining_s() <= 0:
            self._queue.give_up(self)
        return self._ended.is_set()

    def outcome(self) -> Outcome:
        """What became of it; waits for its end. What is not with the cluster at its deadline is
        given up; calls under way end then, and a copy under way with the engine's work before it.
        """
        if not self._ended.wait(max(0.0, self.remaining_s())):
            self._queue.give_up(self)
            self._ended.wait()
        return Outcome(self._good, dict(self._reasons), self._seconds)

    def cancel(self) -> None:
        """Ends it now; nothing touches the engine's memory once this returns. Waits for a copy
        that the GPU has begun, or that stands behind the engine's own work there."""
        self._queue.cancel(self)

    # ------------------------------------------------------------------------ of its queue

    @property
    def over(self) -> bool:
        """Whether every block's end is known."""
        return self._ended.is_set()

    @property
    def left(self) -> int:
        """Blocks that were never in a piece."""
        return len(self.blocks.ids) - self.begun

    def remaining_s(self) -> float:
        """Seconds to its deadline."""
        return self._until - time.monotonic()

    def take(self, slots: Sequence[int]) -> Piece:
        """Its next blocks, one for each slot."""
        begin, self.begun = self.begun, self.begun + len(slots)
        piece = Piece(self, begin, self.blocks.part(begin, self.begun), slots)
        self.pieces.append(piece)
        return piece

    def report(self, piece: Piece, good: npt.NDArray[np.bool_], reasons: Mapping[str, int]) -> None:
        """`piece` has ended. good: bool[blocks of the piece]."""
        self.pieces.remove(piece)
        if self.over:
            return  # cancelled: its end is told
        self._good[piece.begin : piece.begin + len(good)] = good
        self._reasons.update(reasons)
        self._open -= len(good)
        self._end_if_all_reported()

    def drop(self, why: str, *, also_begun: bool) -> None:
        """Gives up what is in no piece, or everything that has not ended."""
        dropped = self._open if also_begun else self.left
        self.begun = len(self.blocks.ids)
        if dropped:
            self._reasons[why] += dropped
            self._open -= dropped
            self._end_if_all_reported()

    def _end_if_all_reported(self) -> None:
        if not self._open and not self._ended.is_set():
            # Computing the blocks would have waited for the engine's earlier work as well.
            stalled_s = self._queue.stalled_s() - self._stalled_s
            self._seconds = max(0.0, time.monotonic() - self._began - stalled_s)
            self._ended.set()
