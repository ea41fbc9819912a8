"""The processes that run tenants' work, which are killed to enforce limits and cancellation.

A small file can make a parser allocate any amount of memory, and a library may not stop when asked.
A worker parses its tenant's files, so it serves only one tenant in its life. A fork server makes a
new one in milliseconds.
"""

from __future__ import annotations

import math
import mmap
import resource
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from threading import Condition, Thread

import structlog

from holdfast.errors import Closed, HoldfastError, Internal, QuotaExceeded
from holdfast_kvstore.runtime.forking.client import fork, preload
from holdfast_kvstore.runtime.forking.process import ForkedProcess
from holdfast_kvstore.runtime.logs import configure_logging

Work = Callable[[Connection], None]
"""What a worker runs. It gets its end of `Worker.connection`."""
Check = Callable[[], HoldfastError | None]
"""Returns the reason to kill a call's worker now, if there is one."""
_WATCH_S, _IDLE_WATCH_S = 0.02, 0.2
CRASHED = "it has crashed"
_STOPPED = "the gateway has stopped"
_LOG = structlog.get_logger("gateway")


@dataclass(frozen=True, slots=True)
class PoolLimits:
    """When a pool kills its workers."""

    worker_bytes: int
    available_max: int
    """Idle workers are killed while more workers than this could take a call."""
    total_bytes: float = math.inf
    """If all workers together exceed this, idle ones are killed first, and then the largest."""
    reuse_bytes: float = math.inf
    """A worker that holds this much after a call is not used again."""
    idle_s: float = math.inf


class Worker:
    """One process, which ends with the gateway. What is sent to it queues until it starts."""

    def __init__(self, tenant: str) -> None:
        self.tenant, self.calls, self.used_s = tenant, 0, 0.0
        self.connection, self._theirs = Pipe()
        self.check: Check | None = None
        self.killed_for: HoldfastError | None = None
        self._process: ForkedProcess | None = None
        self._inherited_bytes = 0

    def start(self, work: Work, modules: Sequence[str]) -> None:
        """Starts the process. If that fails, its calls find the connection closed."""
        run, files = partial(_run, work), [self._theirs.fileno()]
        with self._theirs:
            try:
                process = fork("gateway-worker", run, files, modules=modules, ends_with_caller=True)
                self._inherited_bytes, self._process = _private_bytes(process.pid), process
            except OSError as error:
                _LOG.error("cannot start a worker", reason=repr(error))
        if self.killed_for is not None:
            self.kill(self.killed_for)

    def memory_bytes(self) -> int:
        """Returns the process's memory, without what it shares with the fork server."""
        return _private_bytes(self._process.pid) - self._inherited_bytes if self._process else 0

    def kill(self, reason: HoldfastError) -> HoldfastError:
        """Kills the process, and returns the first reason that was given for that."""
        if self.killed_for is None:
            self.killed_for = reason
            log = _LOG.warning if self.calls and not isinstance(reason, Closed) else _LOG.info
            log("ended a tenant's worker", tenant=self.tenant, reason=reason.message)
        if self._process is not None:
            self._process.kill()
        return self.killed_for

    def has_exited(self, timeout_s: float = 5.0) -> bool:
        """Waits up to `timeout_s` for the process to exit, and returns whether it has."""
        return self._process.has_exited(timeout_s) if self._process else self._theirs.closed


class ProcessPool:
    """Lends workers to calls, and watches them on a thread. Thread-safe.

    Args:
        work: A function of a module, or a `functools.partial` of one.
        modules: The libraries that the workers share, through the fork server.
        limits: When workers are killed.
        is_shared: Whether a tenant has one worker for all of its calls, which must never write to
            its connection. `lease` then does not block, so an event loop may call it.
    """

    def __init__(
        self, work: Work, modules: Sequence[str], limits: PoolLimits, *, is_shared: bool = False
    ) -> None:
        self._work, self._modules, self._limits, self._is_shared = work, modules, limits, is_shared
        self._changed = Condition()
        self._workers: list[Worker] = []
        """The workers that have not exited, or that a call still holds."""
        self._is_stopped = False

    def start(self) -> None:
        """Loads the modules ahead of the first call."""
        preload(self._modules)

    def stop(self) -> None:
        """Kills all workers, also busy ones, and waits for them to exit."""
        with self._changed:
            self._is_stopped, workers = True, list(self._workers)
        for worker in workers:
            worker.kill(Closed(_STOPPED))
        for worker in workers:
            worker.has_exited()

    @contextmanager
    def lease(self, tenant: str, check: Check | None = None) -> Iterator[Worker]:
        """Lends one of the tenant's workers. Raises Closed after `stop`.

        A worker that is not shared is killed if the block raises, because its connection may then
        be in the middle of a message.
        """
        with self._changed:
            if self._is_stopped:
                raise Closed(_STOPPED)
            used = self._used_by(tenant)
            worker = used or Worker(tenant)
            worker.calls, worker.check = worker.calls + 1, check
            if not self._workers:
                Thread(target=self._watch, name="gateway-watchdog", daemon=True).start()
            self._workers += [] if used else [worker]
            self._changed.notify()
        try:
            if not used and self._is_shared:
                Thread(target=worker.start, args=(self._work, self._modules), daemon=True).start()
            elif not used:
                worker.start(self._work, self._modules)
            yield worker
            if not self._is_shared and worker.memory_bytes() >= self._limits.reuse_bytes:
                worker.kill(Closed("it holds too much memory for another call"))
        except BaseException:
            if not self._is_shared:
                worker.kill(Closed("its call has ended early"))
            raise
        finally:
            with self._changed:
                worker.calls, worker.check, worker.used_s = worker.calls - 1, None, time.monotonic()

    def _used_by(self, tenant: str) -> Worker | None:
        for worker in sorted(self._available(), key=lambda it: -it.used_s):
            if worker.tenant == tenant:
                if not worker.connection.poll():
                    return worker
                worker.kill(Internal(CRASHED))
        return None

    def _available(self) -> list[Worker]:
        return [
            it for it in self._workers if not it.killed_for and (self._is_shared or not it.calls)
        ]

    def _watch(self) -> None:
        """Runs for as long as there are workers."""
        while True:
            time.sleep(_WATCH_S)
            sizes = {it: it.memory_bytes() for it in list(self._workers) if not it.killed_for}
            with self._changed:
                self._enforce(sizes)
                for worker in list(self._workers):
                    if worker.killed_for and not worker.calls and worker.has_exited(0):
                        worker.connection.close()
                        self._workers.remove(worker)
                if not self._workers:
                    return
                # A shared worker may also work in the background, between calls.
                if not self._is_shared and not any(it.calls for it in self._workers):
                    self._changed.wait(_IDLE_WATCH_S)

    def _enforce(self, sizes: dict[Worker, int]) -> None:
        limits, now_s = self._limits, time.monotonic()
        for worker, size in sizes.items():
            if worker.check and (reason := worker.check()):
                worker.kill(reason)
            elif size > (most := limits.worker_bytes):
                worker.kill(QuotaExceeded(f"it needs more than {most >> 20} MiB of memory"))
            elif not worker.calls and now_s - worker.used_s > limits.idle_s:
                worker.kill(Closed("it was idle"))
        living = [it for it in sizes if not it.killed_for]
        total_bytes = sum(sizes[it] for it in living)
        for worker in sorted(
            living, key=lambda it: (1, -sizes[it]) if it.calls else (0, it.used_s)
        ):
            if total_bytes > limits.total_bytes:
                mib = int(limits.total_bytes) >> 20
                worker.kill(QuotaExceeded(f"all tenants together need more than {mib} MiB"))
            elif not worker.calls and len(self._available()) > limits.available_max:
                worker.kill(Closed("other tenants need its place"))
            else:
                break
            total_bytes -= sizes[worker]


def _run(work: Work, descriptor: int) -> None:
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # A dump would hold keys and data.
    configure_logging()
    work(Connection(descriptor))


def _private_bytes(pid: int) -> int:
    """Returns a process's memory, without libraries and what it shares with data nodes."""
    try:
        _, resident, shared, *_ = Path(f"/proc/{pid}/statm").read_text().split()
    except (OSError, ValueError):
        return 0
    return (int(resident) - int(shared)) * mmap.PAGESIZE
