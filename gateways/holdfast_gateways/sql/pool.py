"""Runs each call in a worker process, which is killed to enforce limits and cancellation.

DataFusion neither counts all its memory nor stops all its work when asked. A worker serves one
call at a time, and only one tenant in its life. A fork server makes a new one in milliseconds.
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
from threading import Condition, Event, Lock, Thread

import structlog

from holdfast.errors import Closed, DeadlineExceeded, HoldfastError, Internal, QuotaExceeded
from holdfast_gateways.runtime.call_slots import CallSlots
from holdfast_gateways.runtime.config import Upstream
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
from holdfast_gateways.tables.passes import TenantProcess
from holdfast_kvstore.errors import from_wire
from holdfast_kvstore.runtime.forking.client import preload

_WORKER_MODULES = (__name__, "holdfast_gateways.sql.worker.main")
_LOG = structlog.get_logger("gateway")
_WATCH_S = 0.02
_SWEEP_S = 2.0
_EXIT_S = 5.0
_REMOVAL_S = 15.0
_REUSABLE_PART = 0.7
"""A worker is reused only if, after a call, it holds less than this share of its memory limit."""
_IDLE_S_MAX = 120.0
_QUEUED_S_MAX = 30.0
_QUEUE_CHECK_S = 0.1
_KEPT_BYTES_MAX = 8 << 20
_STOPPED = "the gateway has stopped"


def _work(upstream: Upstream, limits: QueryLimits, descriptor: int) -> None:
    from holdfast_gateways.sql.worker.main import serve  # Only workers import DataFusion.

    serve(Connection(descriptor), upstream, limits)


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


class _Worker(TenantProcess):
    def __init__(self, tenant: str, upstream: Upstream, limits: QueryLimits) -> None:
        super().__init__(tenant, partial(_work, upstream, limits), _WORKER_MODULES)
        self.since_s = time.monotonic()
        self.killed_for: HoldfastError | None = None

    def crash(self) -> Internal:
        """Logs that the worker has exited unexpectedly, and returns the error for its call."""
        self.process.has_exited(1)
        _LOG.error("a worker ended", tenant=self.tenant, exit_code=self.process.poll())
        return Internal(
            "the process that ran the statement has ended: an expression may be nested too "
            "deeply, or the gateway's host may be out of memory"
        )

    def kill_for(self, reason: HoldfastError) -> None:
        self.killed_for = reason
        self.process.kill()


class WorkerPool:
    """Keeps at most `queries_max` busy and as many idle workers. Thread-safe."""

    def __init__(self, upstream: Upstream, limits: QueryLimits, maintainer: Maintainer) -> None:
        self._upstream = replace(upstream, token=None)
        self._maintainer = maintainer
        self._limits = limits
        self._slots = CallSlots(limits.queries_max)
        self._changed = Condition()
        self._idle: list[_Worker] = []
        self._busy: dict[_Worker, _Call] = {}
        self._living: set[_Worker] = set()
        """The workers that have not exited yet. Even a killed one keeps its directory locked."""
        self._removing = Lock()
        self._stopping = Event()
        self._is_probed = False

    def start(self) -> None:
        preload(_WORKER_MODULES)
        Thread(target=self._watch, name="sql-watchdog", daemon=True).start()
        Thread(target=self._sweep, name="sql-spill-sweeper", daemon=True).start()

    def stop(self) -> None:
        """Ends all workers, also those whose calls have outlasted the gateway's grace period."""
        self._stopping.set()
        with self._changed:
            idle, self._idle = self._idle, []
            living = list(self._living)
            for worker in self._busy:
                worker.kill_for(Closed(_STOPPED))
        for worker in idle:
            worker.close()
        for worker in living:
            worker.process.has_exited(_EXIT_S)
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
                raise worker.killed_for or worker.crash() from None
        outcome = json.loads(frame[1])
        self._is_probed |= outcome["is_probed"]
        for table in outcome["committed"]:
            self._maintainer.note(job.tenant, job.key, tuple(table))
        if "error" in outcome:
            raise from_wire(*outcome["error"])
        return int(outcome["scanned_bytes"])

    @contextmanager
    def _worker(self, job: Job, call: _Call) -> Iterator[_Worker]:
        tenant = job.tenant
        with self._changed:
            end_s = time.monotonic() + _QUEUED_S_MAX
            while not self._changed.wait_for(lambda: self._slots.try_take(tenant), _QUEUE_CHECK_S):
                if not call.is_active():
                    raise Closed("the call was cancelled")
                if time.monotonic() > end_s:
                    raise self._slots.refusal()
            idle = [each for each in self._idle if each.tenant == tenant and not job.attempt]
            worker = next((each for each in reversed(idle) if not each.process.has_exited()), None)
            if worker is not None:
                self._idle.remove(worker)
        is_reusable = False
        try:
            if worker is None:
                worker = _Worker(tenant, self._upstream, self._limits)
            with self._changed:
                if worker not in self._living:
                    self._living = {it for it in self._living if not it.process.has_exited()}
                    self._living.add(worker)
                if self._stopping.is_set():
                    raise Closed(_STOPPED)
                call.start_s = call.start_s or time.monotonic()
                self._busy[worker] = call
            yield worker
            is_reusable = worker.memory_bytes() < self._limits.memory_bytes * _REUSABLE_PART
        finally:
            with self._changed:
                if worker is not None:
                    self._busy.pop(worker, None)
                    worker.since_s = time.monotonic()
                    if is_reusable and worker.killed_for is None:
                        self._idle.append(worker)
                    else:
                        worker.close()
                self._slots.give_back(tenant)
                self._changed.notify_all()
            if worker is not None and worker.connection.closed:
                worker.process.has_exited(_EXIT_S)
                self._remove_directories()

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

    def _watch(self) -> None:
        while not self._stopping.is_set():
            with self._changed:
                self._changed.wait(_WATCH_S if self._busy else 10 * _WATCH_S)
                for worker, call in self._busy.items():
                    if worker.killed_for is None and (reason := self._offence(worker, call)):
                        worker.kill_for(reason)
                while self._idle and (
                    len(self._idle) > self._limits.queries_max
                    or time.monotonic() - self._idle[0].since_s > _IDLE_S_MAX
                ):
                    self._idle.pop(0).close()

    def _offence(self, worker: _Worker, call: _Call) -> HoldfastError | None:
        if not call.is_active():
            return Closed("the call was cancelled")
        if time.monotonic() - call.start_s > self._limits.time_s:
            return DeadlineExceeded(
                f"the statement ran for longer than the limit of {self._limits.time_s:g} s"
            )
        if worker.memory_bytes() > self._limits.memory_bytes:
            return out_of_memory(self._limits)
        return None
