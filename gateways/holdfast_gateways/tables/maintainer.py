"""Runs the maintenance of Iceberg tables in the background of the catalog and the SQL gateway.

A gateway has no key of its own. A table is maintained with the key that last committed to it, which
stays in memory while work is pending. A pass maintains one table, and passes run one at a time.
"""

from __future__ import annotations

import math
import time
from dataclasses import asdict, dataclass, field
from functools import partial
from threading import Lock
from typing import Any

import structlog
from pyiceberg.exceptions import NoSuchTableError

from holdfast import Cluster
from holdfast.errors import HoldfastError
from holdfast_gateways.runtime.config import Upstream
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_gateways.tables.commit_reports import TablePath
from holdfast_gateways.tables.maintenance import maintain_table
from holdfast_gateways.tables.passes import Outcome, PassRunner, failure
from holdfast_gateways.tables.warehouse import Warehouse
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.jobs import Job
from holdfast_kvstore.runtime.request_metrics import OK

_TABLES_PER_TENANT_MAX = 10_000
_REST_FACTOR = 4
"""Before its next pass, a table waits this many times as long as its last pass took."""
_RETRIES_MAX = 5
_WAIT_S_MAX = 120.0
_LOG = structlog.get_logger("gateway")


@dataclass(frozen=True, slots=True)
class MaintenanceLimits:
    """What the maintenance of tables may use on one gateway."""

    delay_s: float = 10.0
    """The time from a commit to the pass that it causes, and the least time between two passes."""
    memory_bytes: int = 2 << 30
    time_s: float = 900.0


@dataclass(slots=True)
class _Task:
    key: str = field(repr=False)
    due_s: float
    rested_s: float = 0.0
    """No pass starts before this time."""
    failures: int = 0


class Maintainer(Job):
    """Remembers the tables that need a pass, and takes the tenants in turn. Thread-safe.

    Stopping kills a pass in progress, which leaves at most some orphaned files.
    """

    name = "maintain-tables"

    def __init__(
        self, upstream: Upstream, metrics: GatewayMetrics, limits: MaintenanceLimits
    ) -> None:
        super().__init__()
        self._metrics, self.limits = metrics, limits
        maintain = partial(_maintain, limits.memory_bytes)
        self._runner = PassRunner(maintain, upstream, limits.memory_bytes, limits.time_s)
        self._lock = Lock()
        self._tasks: dict[str, dict[TablePath, _Task]] = {}
        """The pending tasks by tenant and table. The tenant that has waited longest comes first."""

    def note(self, tenant: str, key: str, table: TablePath) -> None:
        due_s = time.monotonic() + self.limits.delay_s
        with self._lock:
            tasks = self._tasks.setdefault(tenant, {})
            if table not in tasks and len(tasks) >= _TABLES_PER_TENANT_MAX:
                del tasks[dropped := max(tasks, key=lambda it: tasks[it].due_s)]
                self._record(tenant, dropped, failure("TooManyTables", "too many tables wait"))
            task = tasks.setdefault(table, _Task(key, math.inf))
            task.key = key
            if due_s < task.due_s:
                task.due_s = due_s
                self.wake()

    def work(self) -> float:
        """Runs the next pass if one is due. Returns the seconds to wait before the next call."""
        with self._lock:
            now_s, wait_s = time.monotonic(), _WAIT_S_MAX
            for tenant, tasks in self._tasks.items():  # noqa: B007
                start_s, table = min((max(it.due_s, it.rested_s), at) for at, it in tasks.items())
                if (wait_s := min(wait_s, start_s - now_s)) <= 0:
                    task = tasks[table]
                    task.due_s = math.inf
                    break
        if wait_s > 0:
            return wait_s
        outcome = self._runner.run(tenant, task.key, table, lambda: self.is_stopping)
        if not self.is_stopping:
            self._record(tenant, table, outcome)
            self._reschedule(tenant, table, task, {"took_s": time.monotonic() - now_s} | outcome)
        return 0

    def finish(self) -> None:
        self._runner.close()

    def _reschedule(
        self, tenant: str, table: TablePath, task: _Task, outcome: dict[str, Any]
    ) -> None:
        now_s, delay_s = time.monotonic(), self.limits.delay_s
        with self._lock:
            task.failures = task.failures + 1 if "error" in outcome else 0
            if 0 < task.failures <= _RETRIES_MAX and outcome["error"] != "Unauthenticated":
                outcome["due_in_s"] = delay_s * 4**task.failures
            task.due_s = min(task.due_s, now_s + outcome.get("due_in_s", math.inf))
            task.rested_s = now_s + max(delay_s, _REST_FACTOR * outcome["took_s"])
            tasks = self._tasks.pop(tenant)
            if task.due_s == math.inf:
                tasks.pop(table, None)
            if tasks:
                self._tasks[tenant] = tasks

    def _record(self, tenant: str, table: TablePath, outcome: dict[str, Any]) -> None:
        code = outcome.get("error") or ("Skipped" if outcome.get("skipped") else OK)
        self._metrics.observe("maintain_table", code, None)
        facts = {name: it for name, it in outcome.items() if it and not name.endswith("_s")}
        log = _LOG.bind(tenant=tenant, volume=table[0], table=".".join(table[1:]), **facts)
        if "error" in outcome:
            log.warning("the maintenance of a table failed")
        elif facts:
            log.info("maintained a table")


def _maintain(memory_bytes: int, cluster: Cluster, table: list[str]) -> Outcome:
    try:
        warehouse, name = Warehouse(cluster.volume(table[0])), tuple(table[1:])
        report = maintain_table(warehouse, name, memory_bytes=memory_bytes, in_background=True)
        return asdict(report)
    except NoSuchTableError:
        return {}
    except HoldfastError as error:
        if error.reason is Reason.VOLUME_GONE:
            return {}
        raise
