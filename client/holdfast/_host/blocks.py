"""A shared get of a space's blocks."""

from __future__ import annotations

import hashlib
import time
from collections import Counter
from collections.abc import Callable
from functools import partial

import numpy as np

from holdfast._completions import run_callback
from holdfast._host.exchange import PIECE_BYTES, Exchange
from holdfast._host.shared_read import Piece, SharedRead
from holdfast._kv.keys import NativeKeys
from holdfast._kv.pending import Pending, check_callback, check_timeout, still_in_flight
from holdfast._kv.results import GetResult, Status
from holdfast._kv.space import Space
from holdfast._memory.region import Region
from holdfast._memory.segments import Segments
from holdfast._native_errors import translated
from holdfast_native import NativeError

_LATE_S = 1.0
"""How long after the deadline `result` waits for the exchange's thread to end the get."""
_CALL_S_MIN = 0.001


class SharedGet(Pending[GetResult]):
    """The `Pending` of `HostShare.get` into host memory."""

    def __init__(
        self, exchange: Exchange, space: Space, keys: NativeKeys, to: Segments, deadline_s: float
    ) -> None:
        self._space = space
        self._segments = to._native
        self._until_s = time.monotonic() + deadline_s
        self._keys = list(map(bytes, np.asarray(keys) if isinstance(keys, memoryview) else keys))
        self._piece_blocks = max(1, PIECE_BYTES // space.block_bytes)
        pieces = [self._piece(it) for it in range(0, len(self._keys), self._piece_blocks)]
        self._read = SharedRead(pieces, deadline_s)
        try:
            self._segments.acquire()
        except NativeError as error:
            raise translated(error) from error
        self._read.ended.add_done_callback(lambda _: to._native.release())
        try:
            exchange.start(self._read)
        except BaseException:
            self._read.end()
            raise

    def done(self) -> bool:
        return self._read.ended.done()

    def result(self, timeout: float | None = None) -> GetResult:
        if timeout is not None:
            check_timeout(timeout)
        left_s = self._until_s + _LATE_S - time.monotonic()
        try:
            self._read.ended.exception(left_s if timeout is None else timeout)
        except TimeoutError:
            if timeout is not None:
                raise still_in_flight(timeout) from None
            self._read.end()
        except BaseException:
            self.cancel()
            raise
        self._read.ended.result(_LATE_S)
        return self._joined()

    def cancel(self) -> None:
        self._read.end(is_cancelled=True)

    def add_done_callback(self, callback: Callable[[Pending[GetResult]], object]) -> None:
        check_callback(callback)
        self._read.ended.add_done_callback(lambda _: run_callback(lambda: callback(self)))

    def _piece(self, first: int) -> Piece[GetResult]:
        space, segments, until_s = self._space, self._segments, self._until_s
        keys = self._keys[first : first + self._piece_blocks]
        nbytes = len(keys) * space.block_bytes
        name = hashlib.sha256(b"space %d" % space.number)
        for key in keys:
            name.update(b" %d " % len(key) + key)

        def fetch(buffer: Region, offset: int) -> GetResult | None:
            blocks = buffer.blocks(space.block_bytes, range(len(keys)), offset_bytes=offset)
            left_s = max(_CALL_S_MIN, until_s - time.monotonic())
            found = space.get(keys, blocks, deadline=left_s)
            if found.all_hit:
                return None
            # The whole piece is copied, and the place of a miss still has an earlier read's bytes.
            place = np.frombuffer(buffer.memory, np.uint8, nbytes, offset)
            place.reshape(len(keys), -1)[~found.hit_mask] = 0
            return found

        return Piece(name.digest(), nbytes, fetch, partial(_copy, segments.copy_from, first))

    def _joined(self) -> GetResult:
        rest = Status.CANCELLED if self._read.is_cancelled else Status.TIMED_OUT
        statuses, reasons = bytearray(), Counter[str]()
        for number, piece in enumerate(self._read.pieces):
            blocks = piece.nbytes // self._space.block_bytes
            if number not in self._read.outcomes:
                statuses += bytes([rest]) * blocks
                reasons[rest.name.lower()] += blocks
            elif (found := self._read.outcomes[number]) is None:
                statuses += bytes([Status.HIT]) * blocks
            else:
                statuses += found.raw
                reasons.update(found.reasons)
        return GetResult(bytes(statuses), dict(reasons))


def _copy(copy_from: Callable[[int, memoryview], None], first: int, data: memoryview) -> None:
    try:
        copy_from(first, data)
    except NativeError as error:
        raise translated(error) from error
