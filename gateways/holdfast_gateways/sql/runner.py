"""Runs each call in a worker process, which is killed to enforce limits and cancellation.

DataFusion neither counts all its memory nor stops all its work when asked. A worker serves one
call at a time.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from functools import partial
from itertools import chain
from multiprocessing.connection import Connection
from threading import Event, Lock, Thread

from holdfast.errors import Closed, DeadlineExceeded, HoldfastError, Internal, QuotaExceeded
from holdfast_gateways.runtime.call_slots import CallSlots
from holdfast_gateways.runtime.config import Upstream
from holdfast_gateways.runtime.process_pool import PoolLimits, ProcessPool, Worker
from holdfast_gateways.sql import worker_directories
from holdfast_gateways.sql.protocol import (
    ATTEMPTS,
    DONE,
    MEMORY_LIMIT,
    MESSAGE,
    NO_RETRY,
    RETRY,
    Job,
    QueryLimits,
    out_of_memory,
    receive,
    send,
)
from holdfast_gateways.tables.maintainer import Maintainer
from holdfast_kvstore.errors import from_wire

_WORKER_MODULES = (__name__, "holdfast_gateways.sql.worker.main")
_SWEEP_S = 2.0
_REMOVAL_S = 15.0
_REUSABLE_PART = 0.7
"""A worker is reused only if, after a call, it holds less than this share of its memory limit."""
_IDLE_S_MAX = 120.0
_QUEUED_S_MAX = 30.0
_QUEUE_CHECK_S = 0.1
_KEPT_BYTES_MAX = 8 << 20
_CRASHED = (
    "the process that ran the statement has ended: an expression may be nested too deeply, or the "
    "gateway's host may be out of memory"
)


def _work(upstream: Upstream, limits: QueryLimits, connection: Connection) -> None:
    from holdfast_gateways.sql.worker.main import serve  # Only workers import DataFusion.

    serve(connection, upstream, limits)


class _Call:
    """The state of a call that is kept across its attempts, including the requests to replay."""

    def __init__(self, requests: Iterator[bytes], is_active: Callable[[], bool]) -> None:
        self.is_active, self._requests = is_active, requests
        self.start_s, self.may_retry, self.is_repeatable = 0.0, False, True
        self._kept: list[bytes] = []
        self._kept_bytes = 0

    def next_request(self) -> bytes | None:
        request = next(self._requests, None)
        self._kept_bytes += len(request or b"")
        self.is_repeatable &= self._kept_bytes <= _KEPT_BYTES_MAX
        if request is not None and self.is_repeatable:
            self._kept.append(request)
        return request

    def rewind(self) -> bool:
        """Prepares to replay the requests read so far. Returns whether the call may be retried."""
        may_retry, self.may_retry = self.may_retry, False
        self._requests, self._kept, self._kept_bytes = chain(self._kept, self._requests), [], 0
        return may_retry and self.is_repeatable


class CallRunner:
    """Keeps at most `queries_max` busy and as many idle workers. Thread-safe."""

    def __init__(self, upstream: Upstream, limits: QueryLimits, maintainer: Maintainer) -> None:
        self._maintainer = maintainer
        self._limits = limits
        self._slots = CallSlots(limits.queries_max)
        reuse_bytes = limits.memory_bytes * _REUSABLE_PART
        self._pool = ProcessPool(
            partial(_work, replace(upstream, token=None), limits),
            _WORKER_MODULES,
            PoolLimits(
                limits.memory_bytes, limits.queries_max, reuse_bytes=reuse_bytes, idle_s=_IDLE_S_MAX
            ),
        )
        self._removing = Lock()
        self._stopping = Event()
        self._is_probed = False

    def start(self) -> None:
        self._pool.start()
        Thread(target=self._sweep, name="sql-spill-sweeper", daemon=True).start()

    def stop(self) -> None:
        """Ends all workers, also those whose calls have outlasted the gateway's grace period."""
        self._stopping.set()
        self._pool.stop()
        self._remove_directories()

    def run(
        self, job: Job, requests: Iterator[bytes], is_active: Callable[[], bool]
    ) -> Generator[bytes, None, int]:
        call = _Call(requests, is_active)
        while True:
            try:
                return (yield from self._attempt(job, call))
            except QuotaExceeded as error:
                job = replace(job, attempt=job.attempt + 1)
                may_spill = error.details == MEMORY_LIMIT and job.attempt < len(ATTEMPTS)
                if not may_spill or not call.rewind():
                    raise

    def _attempt(self, job: Job, call: _Call) -> Generator[bytes, None, int]:
        with self._worker(job, call) as worker:
            try:
                job = replace(job, is_probed=self._is_probed)
                send(worker.connection, MESSAGE, json.dumps(asdict(job)).encode())
                while (frame := receive(worker.connection))[0] != DONE:
                    if frame[0] in (RETRY, NO_RETRY):
                        call.may_retry = frame[0] == RETRY
                    elif frame[0] == MESSAGE:
                        call.is_repeatable = False
                        yield frame[1]
                    elif (request := call.next_request()) is not None:
                        send(worker.connection, MESSAGE, request)
                    else:
                        if not call.is_active():
                            raise Closed("the call was cancelled")
                        send(worker.connection, DONE)
            except (EOFError, OSError):
                reason = worker.kill(Internal(_CRASHED))
                is_too_large = isinstance(reason, QuotaExceeded)
                raise out_of_memory(self._limits) if is_too_large else reason from None
        outcome = json.loads(frame[1])
        self._is_probed |= outcome["is_probed"]
        for table in outcome["committed"]:
            self._maintainer.note(job.tenant, job.key, tuple(table))
        if "error" in outcome:
            raise from_wire(*outcome["error"])
        return int(outcome["scanned_bytes"])

    @contextmanager
    def _worker(self, job: Job, call: _Call) -> Iterator[Worker]:
        end_s = time.monotonic() + _QUEUED_S_MAX
        while not self._slots.take(job.tenant, _QUEUE_CHECK_S):
            if not call.is_active():
                raise Closed("the call was cancelled")
            if time.monotonic() > end_s:
                raise self._slots.refusal()
        worker, check = None, partial(self._offence, call)
        try:
            with self._pool.lease(job.tenant, check, must_be_new=job.attempt > 0) as worker:
                call.start_s = call.start_s or time.monotonic()
                yield worker
        finally:
            self._slots.give_back(job.tenant)
            if worker is not None and worker.killed_for is not None:
                worker.has_exited()  # Until then, it keeps its directory locked.
                self._remove_directories()

    def _offence(self, call: _Call) -> HoldfastError | None:
        if not call.is_active():
            return Closed("the call was cancelled")
        if call.start_s and time.monotonic() - call.start_s > self._limits.time_s:
            return DeadlineExceeded(
                f"the statement ran for longer than the limit of {self._limits.time_s:g} s"
            )
        return None

    def _remove_directories(self) -> None:
        """Removes the directories of dead workers. Only one thread does so at a time, because a
        concurrent sweep would skip the directories that the other one has locked."""
        if self._removing.acquire(timeout=_REMOVAL_S):
            try:
                worker_directories.sweep(self._limits.spill_directory)
            finally:
                self._removing.release()

    def _sweep(self) -> None:
        while not self._stopping.wait(_SWEEP_S):
            self._remove_directories()
