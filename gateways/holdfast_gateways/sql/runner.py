"""Runs each call in a worker process, which is killed to enforce limits and cancellation.

DuckDB neither counts all its memory nor stops all its work when asked. A worker serves one call
at a time.
"""

from __future__ import annotations

import json
import math
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from functools import partial
from multiprocessing.connection import Connection

from holdfast.errors import Closed, DeadlineExceeded, HoldfastError, Internal, QuotaExceeded
from holdfast_gateways.runtime.call_slots import CallSlots
from holdfast_gateways.runtime.config import Upstream
from holdfast_gateways.runtime.process_pool import PoolLimits, ProcessPool, Worker
from holdfast_gateways.sql.protocol import (
    DONE,
    MESSAGE,
    Job,
    QueryLimits,
    out_of_memory,
    receive,
    send,
)
from holdfast_gateways.tables.maintainer import Maintainer
from holdfast_kvstore.errors import from_wire

_WORKER_MODULES = (__name__, "holdfast_gateways.sql.worker.main")
_REUSABLE_PART = 0.7
"""A worker is reused only if, after a call, it holds less than this share of its memory limit."""
_IDLE_S_MAX = 120.0
_QUEUED_S_MAX = 30.0
_QUEUE_CHECK_S = 0.1
_CRASHED = (
    "the process that ran the statement has ended: an expression may be nested too deeply, or the "
    "gateway's host may be out of memory"
)


def _work(upstream: Upstream, limits: QueryLimits, connection: Connection) -> None:
    from holdfast_gateways.sql.worker.main import serve  # Only workers import DuckDB.

    serve(connection, upstream, limits)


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

    def start(self) -> None:
        self._pool.start()

    def stop(self) -> None:
        """Ends all workers, also those whose calls have outlasted the gateway's grace period."""
        self._pool.stop()

    def run(
        self, job: Job, requests: Iterator[bytes], is_active: Callable[[], bool]
    ) -> Generator[bytes, None, int]:
        with self._worker(job, is_active) as worker:
            try:
                send(worker.connection, MESSAGE, json.dumps(asdict(job)).encode())
                while (frame := receive(worker.connection))[0] != DONE:
                    if frame[0] == MESSAGE:
                        yield frame[1]
                    elif (request := next(requests, None)) is not None:
                        send(worker.connection, MESSAGE, request)
                    else:
                        if not is_active():
                            raise Closed("the call was cancelled")
                        send(worker.connection, DONE)
            except (EOFError, OSError):
                reason = worker.kill(Internal(_CRASHED))
                is_too_large = isinstance(reason, QuotaExceeded)
                raise out_of_memory(self._limits) if is_too_large else reason from None
        outcome = json.loads(frame[1])
        for table in outcome["committed"]:
            self._maintainer.note(job.tenant, job.key, tuple(table))
        if "error" in outcome:
            raise from_wire(*outcome["error"])
        return int(outcome["scanned_bytes"])

    @contextmanager
    def _worker(self, job: Job, is_active: Callable[[], bool]) -> Iterator[Worker]:
        end_s = time.monotonic() + _QUEUED_S_MAX
        while not self._slots.take(job.tenant, _QUEUE_CHECK_S):
            if not is_active():
                raise Closed("the call was cancelled")
            if time.monotonic() > end_s:
                raise self._slots.refusal()
        start_s = math.inf

        def offence() -> HoldfastError | None:
            if not is_active():
                return Closed("the call was cancelled")
            if time.monotonic() - start_s > self._limits.time_s:
                return DeadlineExceeded(
                    f"the statement ran for longer than the limit of {self._limits.time_s:g} s"
                )
            return None

        try:
            with self._pool.lease(job.tenant, offence) as worker:
                start_s = time.monotonic()
                yield worker
        finally:
            self._slots.give_back(job.tenant)
