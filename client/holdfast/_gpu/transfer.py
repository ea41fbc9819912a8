"""The state of one get or put of blocks in GPU memory."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from threading import Event
from typing import Any, Protocol

import numpy as np
import numpy.typing as npt

from holdfast._gpu.cuda_device import Mark
from holdfast._gpu.tiles import Layout, Runs
from holdfast._memory.segments import DeviceSegments, GpuReport, Segments
from holdfast.errors import HoldfastError
from holdfast_native import KeyStatus

Places = npt.NDArray[np.int64]
"""Positions of blocks among the keys of a call."""


@dataclass(frozen=True, slots=True)
class Failure:
    """The status and the reason to report for blocks that were not transferred."""

    status: int
    reason: str


CANCELLED = Failure(KeyStatus.CANCELLED, "cancelled")
NOT_TRIED = Failure(KeyStatus.CANCELLED, "not_tried")
DEVICE_ERROR = Failure(KeyStatus.CANCELLED, "device_error")
BUSY = Failure(KeyStatus.BUSY, "busy")
TIMED_OUT = Failure(KeyStatus.TIMED_OUT, "deadline_exceeded")
STREAM_BUSY = Failure(KeyStatus.TIMED_OUT, "stream_busy")


class Results(Protocol):
    """The results of a `NetworkCall`."""

    @property
    def statuses(self) -> npt.NDArray[np.uint8]:
        """One status for each key."""

    @property
    def reasons(self) -> Mapping[str, int]:
        """Why keys were not served, with counts."""


class NetworkCall(Protocol):
    """A `Pending` get or put of some of a transfer's keys."""

    def result(self) -> Results:
        """Waits for the call and returns its results."""

    def cancel(self) -> None:
        """Cancels the call, after which it does not touch its memory."""

    def add_done_callback(self, callback: Callable[[Any], object]) -> None:
        """Calls `callback` when the call has ended."""


@dataclass(frozen=True, slots=True)
class Request:
    """The arguments of a transfer."""

    segments: DeviceSegments
    is_put: bool
    may_go_direct: bool
    deadline_s: float
    start_call: Callable[[Places, Segments, float], NetworkCall]
    """Starts a network call for the keys at the given positions, with memory and a deadline."""


def layout_of(segments: DeviceSegments) -> Layout:
    """Returns where the blocks of `segments` are, by address."""
    return tuple(
        Runs(region.address + base, block_stride, run_bytes, runs, run_stride)
        for region, base, block_stride, runs, run_stride, run_bytes in segments.parts
    )


class Transfer:
    """A get or put that proceeds in pieces. Its queue's lock guards it until it has ended."""

    def __init__(self, request: Request, mark: Mark, piece_blocks: int) -> None:
        """`mark` is done once the GPU work that the caller queued before this call has ended."""
        self.request = request
        self.layout = layout_of(request.segments)
        self.piece_blocks = piece_blocks
        self.statuses = np.zeros(request.segments.blocks, np.uint8)
        self.reasons: Counter[str] = Counter()
        self.error: HoldfastError | None = None
        """If set, the call raises this error instead of returning results."""
        self.stopped: Failure | None = None
        self.begun = 0
        """The number of leading blocks that were assigned to a piece or given up."""
        self.direct_blocks = 0
        self.staged_blocks = 0
        self.ended = Event()
        self.callbacks: list[Callable[[], object]] = []
        self._mark: Mark | None = mark
        self._began_s = time.monotonic()
        self._stalled_since_s: float | None = None
        self._stalled_s = 0.0

    @property
    def left(self) -> int:
        """The number of blocks that are not assigned to a piece yet."""
        return len(self.statuses) - self.begun

    @property
    def is_early(self) -> bool:
        """Whether the caller's earlier GPU work may still be running, as of the last `is_ready`
        call. This property does not call CUDA."""
        return self._mark is not None

    def is_ready(self) -> bool:
        """Returns whether the caller's earlier work has ended, so that its memory may be used."""
        if self._mark is not None and self._mark.done:
            self._mark = None
        return self._mark is None

    def stall(self) -> None:
        """Stops the clock of the deadline while the transfer waits for the caller's stream."""
        if self._stalled_since_s is None:
            self._stalled_since_s = time.monotonic()

    def resume(self) -> None:
        self._stalled_s, self._stalled_since_s = self.stalled_s(), None

    def stalled_s(self) -> float:
        """Returns how long the transfer has waited for the caller's stream."""
        since_s = self._stalled_since_s
        return self._stalled_s + (0.0 if since_s is None else time.monotonic() - since_s)

    def remaining_s(self) -> float:
        return self._began_s + self.request.deadline_s + self.stalled_s() - time.monotonic()

    def give_up_rest(self, failure: Failure) -> None:
        if self.left:
            self.statuses[self.begun :] = failure.status
            self.reasons[failure.reason] += self.left
            self.begun = len(self.statuses)

    def end(self) -> None:
        """Releases the caller's memory and publishes the results."""
        segments = self.request.segments
        segments.report = GpuReport(self.direct_blocks, self.staged_blocks, self.stalled_s())
        segments._native.release()
        self.ended.set()
