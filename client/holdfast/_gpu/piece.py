"""The steps that move some blocks of a transfer: in place by RDMA, or else through staging."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Generator
from dataclasses import dataclass

import numpy as np

from holdfast._gpu.cuda_device import CudaStream, Slots
from holdfast._gpu.staging import Staging, slot_bytes_of
from holdfast._gpu.transfer import Failure, NetworkCall, Places, Results, Transfer
from holdfast._memory.segments import Segments
from holdfast_native import KeyStatus
from holdfast_native import Segments as NativeSegments

_GOOD = (KeyStatus.HIT, KeyStatus.STORED, KeyStatus.PRESENT)
_NO_RESPONSE = (KeyStatus.TIMED_OUT, KeyStatus.UNREACHABLE, KeyStatus.UNKNOWN)
_UNSETTLED = 255
_ON_ANY_PATH = frozenset({"absent", "busy", "cancelled"})
"""The failure reasons for which a retry through staging memory would not help."""
_PAUSE_S = 1.0


class DirectPath:
    """The GPUDirect state. A failure pauses it briefly, because later blocks would fail too."""

    def __init__(self) -> None:
        self._retry_at_s = 0.0

    @property
    def is_paused(self) -> bool:
        return time.monotonic() < self._retry_at_s

    def pause(self) -> None:
        self._retry_at_s = time.monotonic() + _PAUSE_S


@dataclass(frozen=True, slots=True)
class Route:
    """The resources that all pieces of one direction (gets or puts) share."""

    stream: CudaStream
    staging: Staging
    direct: DirectPath


@dataclass(frozen=True, slots=True)
class WaitForStream:
    """Asks the queue to resume the piece once the caller's earlier GPU work has ended."""


@dataclass(frozen=True, slots=True)
class CallCluster:
    """Asks the queue to start a get or put, and to resume the piece when it has completed."""

    places: Places
    segments: Segments


Step = WaitForStream | CallCluster


class Piece:
    """A run of consecutive blocks of a transfer, with its range of the staging memory.

    The generator `steps` yields whenever the piece must wait for the network or for the caller's
    stream. It blocks while its own kernels run. A piece starts after the caller's earlier GPU work
    has ended. A staged get is the exception, because at first it writes only to staging memory.
    """

    def __init__(self, transfer: Transfer, count: int, route: Route, offset: int) -> None:
        self.transfer = transfer
        self.offset = offset
        self.places = np.arange(transfer.begun, transfer.begun + count)
        self.statuses = np.full(count, _UNSETTLED, np.uint8)
        self.reasons: Counter[str] = Counter()
        self.direct_blocks = 0
        self.call: NetworkCall | None = None
        self.is_running = False
        """Whether the queue's thread is inside `steps`, where the GPU may use the memory."""
        self.is_parked = False
        """Whether the piece is waiting for the caller's stream."""
        self.has_ended = False
        self.steps = self._steps()
        self._route = route
        self._request = transfer.request
        self._blocks = transfer.request.segments.indices[self.places]

    @property
    def good_blocks(self) -> int:
        """The number of blocks that were read, stored or already present."""
        return int(np.isin(self.statuses, _GOOD).sum())

    def unanswered(self) -> Failure | None:
        """Returns the failure to report if no block of the piece got a response, or else None."""
        if self.reasons and np.isin(self.statuses, _NO_RESPONSE).all():
            return Failure(int(self.statuses[0]), self.reasons.most_common(1)[0][0])
        return None

    def discard(self) -> None:
        self.statuses[:] = _UNSETTLED
        self.reasons.clear()
        self.direct_blocks = 0

    def give_up(self, failure: Failure) -> None:
        """Fails the blocks that have no status yet. They get UNKNOWN if a put may have begun."""
        unsettled = self.statuses == _UNSETTLED
        if unsettled.any():
            may_be_stored = self._request.is_put and self.call is not None
            self.statuses[unsettled] = KeyStatus.UNKNOWN if may_be_stored else failure.status
            self.reasons[failure.reason] += int(unsettled.sum())

    def _steps(self) -> Generator[Step, None, None]:
        if self._request.may_go_direct and not self._route.direct.is_paused:
            yield from self._move_in_place()
        rest = np.flatnonzero(self.statuses == _UNSETTLED)
        if len(rest):
            yield from self._stage(rest)

    def _move_in_place(self) -> Generator[Step, None, None]:
        """Moves the blocks by GPUDirect. A block gets no status if a staged retry may succeed."""
        stream, layout = self._route.stream, self.transfer.layout
        pages = Segments(NativeSegments(self._request.segments.parts, self._blocks.data))
        if self._request.is_put:
            pages.set_device_checksums(stream.checksums(layout, self._blocks))
        began_s = time.monotonic()
        yield CallCluster(self.places, pages)
        results = self._results()
        statuses, reasons = results.statuses.copy(), Counter(results.reasons)
        hits = statuses == KeyStatus.HIT
        if hits.any():
            found = stream.checksums(layout, self._blocks)
            wrong = hits & np.not_equal(found, pages.device_checksums())
            statuses[wrong] = KeyStatus.CORRUPT
            reasons += Counter(corrupt=int(wrong.sum()))
        good = np.isin(statuses, _GOOD)
        self.direct_blocks = int(good.sum())
        is_final = reasons.keys() <= _ON_ANY_PATH
        if not is_final:
            self._route.direct.pause()
        if is_final or self.transfer.remaining_s() < time.monotonic() - began_s:
            self.statuses, self.reasons = statuses, reasons
        else:
            self.statuses[good] = statuses[good]

    def _stage(self, rest: Places) -> Generator[Step, None, None]:
        """Moves the blocks at the positions `rest` of this piece through the staging memory."""
        staging, block_bytes = self._route.staging, self._request.segments.block_bytes
        slots = (staging.region._native, self.offset, slot_bytes_of(block_bytes), 1, 0, block_bytes)
        if self._request.is_put:
            self._copy(rest, into_pages=False)
        yield CallCluster(self.places[rest], Segments(NativeSegments([slots], rest.data)))
        results = self._results()
        hits = rest[results.statuses == KeyStatus.HIT]
        if len(hits):
            yield WaitForStream()
            self._copy(hits, into_pages=True)
        self.statuses[rest] = results.statuses
        self.reasons.update(results.reasons)

    def _copy(self, numbers: Places, *, into_pages: bool) -> None:
        address = self._route.staging.address + self.offset
        slots = Slots(address, slot_bytes_of(self._request.segments.block_bytes), numbers)
        blocks = self._blocks[numbers]
        self._route.stream.copy(self.transfer.layout, blocks, slots, into_pages=into_pages)

    def _results(self) -> Results:
        assert self.call is not None
        return self.call.result()
