"""Runs background passes over tables in a process that can be killed.

The process serves only one tenant in its life, because it parses that tenant's files.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from multiprocessing.connection import Connection, Pipe
from typing import Any

from holdfast import Cluster
from holdfast.errors import HoldfastError
from holdfast_gateways.runtime.config import Upstream
from holdfast_gateways.runtime.process import WorkerProcess

Outcome = dict[str, Any]
"""What a pass returns, as JSON. After a failure it has `error` and `reason`."""
Pass = Callable[[Cluster, Any], Outcome]
IDLE_S_MAX = 120.0
_WATCH_S = 0.05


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
        self._function, self._upstream = function, replace(upstream, token=None)
        self._memory_bytes, self._time_s = memory_bytes, time_s
        self._worker: TenantProcess | None = None
        self._idle_end_s = 0.0

    def run(
        self, tenant: str, key: str, argument: object, is_stopping: Callable[[], bool]
    ) -> Outcome:
        outcome = None
        try:
            worker = self._worker
            if worker is None or worker.tenant != tenant or worker.process.has_exited():
                self.close()
                work = partial(_work, self._function, self._upstream, tenant)
                worker = self._worker = TenantProcess(tenant, work, [__name__])
            worker.connection.send_bytes(json.dumps([key, argument]).encode())
            end_s = time.monotonic() + self._time_s
            while outcome is None and not worker.connection.poll(_WATCH_S):
                if is_stopping() or time.monotonic() > end_s:
                    outcome = failure("DeadlineExceeded", f"it took over {self._time_s:g} s")
                elif worker.memory_bytes() > self._memory_bytes:
                    reason = f"it needs over {self._memory_bytes >> 20} MiB"
                    outcome = failure("QuotaExceeded", reason)
            if outcome is None:
                outcome = dict(json.loads(worker.connection.recv_bytes()))
                self._idle_end_s = time.monotonic() + IDLE_S_MAX
                if worker.memory_bytes() < self._memory_bytes // 4:
                    return outcome
        except (EOFError, OSError) as error:
            outcome = failure("Internal", f"its process has ended or cannot start: {error!r}")
        self.close()
        return outcome

    def close_if_idle(self) -> None:
        if time.monotonic() >= self._idle_end_s:
            self.close()

    def close(self) -> None:
        if self._worker is not None:
            self._worker.close()
            self._worker.process.has_exited(1)
            self._worker = None


class TenantProcess(WorkerProcess):
    """A worker process for one tenant. `work` gets the descriptor of `connection`'s other end."""

    def __init__(self, tenant: str, work: Callable[[int], None], modules: Sequence[str]) -> None:
        self.tenant = tenant
        self.connection, theirs = Pipe()
        with theirs:
            super().__init__(work, theirs.fileno(), modules)

    def close(self) -> None:
        self.process.kill()
        self.connection.close()


def _work(function: Pass, upstream: Upstream, tenant: str, descriptor: int) -> None:
    connection = Connection(descriptor)
    while True:
        try:
            key, argument = json.loads(connection.recv_bytes())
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
