"""Runs background passes over tables in a process that can be killed."""

from __future__ import annotations

import json
import math
import os
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from multiprocessing.connection import Connection
from typing import Any

from holdfast import Cluster
from holdfast.errors import DeadlineExceeded, HoldfastError, Internal
from holdfast_gateways.runtime.config import Upstream
from holdfast_gateways.runtime.process_pool import CRASHED, PoolLimits, ProcessPool

Outcome = dict[str, Any]
"""What a pass returns, as JSON. After a failure it has `error` and `reason`."""
Pass = Callable[[Cluster, Any], Outcome]
_IDLE_S_MAX = 120.0


def failure(code: str, reason: str) -> Outcome:
    """Returns the outcome of a pass that has failed."""
    return {"error": code, "reason": reason[:1000]}


class PassRunner:
    """Runs passes in a worker process, one at a time. Only one thread may use it.

    Args:
        function: The pass. It gets a client, and an argument that was sent as JSON.
        upstream: How the process reaches the cluster. The gateway token is left out.
        memory_bytes: The process is killed if it uses more memory than this.
        time_s: The process is killed if one pass takes longer than this.
    """

    def __init__(
        self, function: Pass, upstream: Upstream, memory_bytes: int, time_s: float
    ) -> None:
        limits = PoolLimits(
            memory_bytes,
            1,
            total_bytes=memory_bytes,
            reuse_bytes=memory_bytes // 4,
            idle_s=_IDLE_S_MAX,
        )
        work = partial(_work, function, replace(upstream, token=None))
        self._pool, self._time_s = ProcessPool(work, [__name__], limits), time_s

    def run(
        self, tenant: str, key: str, argument: object, is_stopping: Callable[[], bool]
    ) -> Outcome:
        late, end_s = DeadlineExceeded(f"it took over {self._time_s:g} s"), math.inf

        def check() -> HoldfastError | None:
            return late if is_stopping() or time.monotonic() > end_s else None

        with self._pool.lease(tenant, check) as worker:
            end_s = time.monotonic() + self._time_s
            try:
                worker.connection.send_bytes(json.dumps([tenant, key, argument]).encode())
                return dict(json.loads(worker.connection.recv_bytes()))
            except (EOFError, OSError):
                error = worker.kill(Internal(CRASHED))
                return failure(type(error).__name__, error.message)

    def close(self) -> None:
        self._pool.stop()


def _work(function: Pass, upstream: Upstream, connection: Connection) -> None:
    while True:
        try:
            tenant, key, argument = json.loads(connection.recv_bytes())
        except (EOFError, OSError):
            os._exit(0)
        started_s = time.monotonic()
        try:
            with upstream.connect(tenant, key) as cluster:
                outcome = function(cluster, argument)
        except HoldfastError as error:
            outcome = failure(type(error).__name__, error.message)
        except Exception as error:
            outcome = failure("Internal", f"{type(error).__name__}: {error}")
        outcome["took_s"] = time.monotonic() - started_s
        connection.send_bytes(json.dumps(outcome).encode())
