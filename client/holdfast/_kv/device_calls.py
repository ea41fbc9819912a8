"""Gets and puts whose memory is on a GPU."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, TypeVar

import numpy as np

from holdfast._gpu.gpu import ArrayRegion
from holdfast._gpu.readback import checksums_in_place
from holdfast._gpu.transfer import Places, Request, Transfer
from holdfast._gpu.transfer_queue import KERNEL_S_MAX, TransferQueue
from holdfast._kv.call import Call
from holdfast._kv.keys import NativeKeys
from holdfast._kv.pending import Pending, check_callback, check_timeout, still_in_flight
from holdfast._kv.results import GetResult, Status
from holdfast._memory.segments import DeviceSegments, Segments
from holdfast._native_errors import translated
from holdfast._session import Session
from holdfast.errors import ForkedError, InvalidArgument
from holdfast_native import NativeError, OperationKind

R = TypeVar("R")
StagedGet = Callable[[NativeKeys, Segments, float], Pending[GetResult]]
"""Starts a get into host memory, with a deadline in seconds."""


class ArrayCall(Call[R]):
    """A get or put on device arrays. The `Gpu` divides it into ordinary calls, each of which uses
    either staging memory or, with GPUDirect, the arrays themselves."""

    __slots__ = ("_may_go_direct", "_regions", "_segments", "_session")

    def __init__(
        self,
        whole: Call[R],
        session: Session,
        segments: DeviceSegments,
        regions: list[ArrayRegion],
        *,
        is_erasure_coded: bool,
    ) -> None:
        super().__init__(whole.native, whole.arguments, whole.result_of, whole.observe)
        self._session = session
        self._segments = segments
        self._regions = regions
        # Erasure coding runs on the CPU, so erasure-coded blocks always go through host memory.
        self._may_go_direct = not is_erasure_coded and all(it.may_go_direct for it in regions)

    def run(self) -> R:
        return self.pending().result()

    def pending(self, get: StagedGet | None = None) -> Pending[R]:
        """Starts the call, ordered after the work that is queued in the caller's stream. If `get`
        is given, it reads each piece into staging memory."""
        kind, _, keys, _, _, deadline_ms = self.arguments
        self._session.check_usable()
        is_put, gpu, rdma = kind == OperationKind.PUT, self._regions[0].gpu, self._session.rdma
        if not is_put and any(region.readonly for region in self._regions):
            raise InvalidArgument("the array is read-only, so a get cannot write to it")
        # Copy the keys, because the caller may change them before all pieces have started.
        own_keys = np.array(keys) if isinstance(keys, memoryview) else list(keys)

        def start_call(places: Places, segments: Segments, deadline_s: float) -> Pending[Any]:
            some: NativeKeys = (
                own_keys[places].data
                if isinstance(own_keys, np.ndarray)
                else [own_keys[place] for place in places.tolist()]
            )
            if get is not None:
                return get(some, segments, deadline_s)
            return self._start_part(some, int(places[0]) if is_put else 0, segments, deadline_s)

        may_go_direct = self._may_go_direct and get is None
        is_direct = may_go_direct and rdma is not None and gpu._goes_direct(rdma)
        request = Request(self._segments, is_put, is_direct, deadline_ms / 1000, start_call)
        return ArrayPending(*gpu._start(request), self.result_of)

    def _start_part(
        self, keys: NativeKeys, skipped: int, segments: Segments, deadline_s: float
    ) -> Pending[R]:
        kind, space, _, _, first_position, _ = self.arguments
        deadline_ms = max(1, int(deadline_s * 1000))
        arguments = (kind, space, keys, segments._native, first_position + skipped, deadline_ms)
        part = Call(self.native, arguments, self.result_of, self.observe)
        return Pending(part, self._session.completions)


class ArrayPending(Pending[R]):
    """The `Pending` of a get or put on device arrays."""

    def __init__(
        self, queue: TransferQueue, transfer: Transfer, result_of: Callable[..., R]
    ) -> None:
        self._queue = queue
        self._transfer = transfer
        self._result_of = result_of
        self._process = os.getpid()

    def done(self) -> bool:
        self._check_process()
        return self._transfer.ended.is_set()

    def result(self, timeout: float | None = None) -> R:
        self._check_process()
        transfer = self._transfer
        if timeout is not None:
            check_timeout(timeout)
        limit_s = transfer.request.deadline_s + self._queue.stream_wait_s + KERNEL_S_MAX
        try:
            has_ended = transfer.ended.wait(limit_s if timeout is None else timeout)
        except BaseException:
            self.cancel()
            raise
        if not has_ended:
            if timeout is not None:
                raise still_in_flight(timeout)
            self.cancel()
        if transfer.error is not None:
            raise transfer.error
        return self._result_of(transfer.statuses.tobytes(), dict(transfer.reasons))

    def cancel(self) -> None:
        self._check_process()
        self._queue.cancel(self._transfer)

    def add_done_callback(self, callback: Callable[[Pending[R]], object]) -> None:
        self._check_process()
        check_callback(callback)
        self._queue.when_done(self._transfer, lambda: callback(self))

    def _check_process(self) -> None:
        if os.getpid() != self._process:
            raise ForkedError(f"this call belongs to process {self._process}, not to its child")


def verified(call: Call[GetResult], segments: DeviceSegments, session: Session) -> Call[GetResult]:
    """Wraps a get into `Region.on_device` memory, so that it verifies the checksums of its hits."""

    def result_of(raw: bytes, reasons: Mapping[str, int]) -> GetResult:
        statuses = np.frombuffer(raw, np.uint8).copy()
        hits = np.flatnonzero(statuses == Status.HIT)
        if not len(hits):
            return GetResult(raw, reasons)
        assert session.rdma is not None, "only RDMA moves such memory"
        try:
            segments._native.acquire()
        except NativeError as error:
            raise translated(error) from error
        try:
            found = checksums_in_place(segments, hits, session.rdma.choice)
        finally:
            segments._native.release()
        wrong = hits[np.not_equal(found, np.array(segments.device_checksums())[hits])]
        statuses[wrong] = Status.CORRUPT
        return GetResult(statuses.tobytes(), dict(Counter(reasons) + Counter(corrupt=len(wrong))))

    return replace(call, result_of=result_of)
