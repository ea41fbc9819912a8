"""One pass of maintenance over a table. Any number of processes may run one at the same time.

pyiceberg reads the table's files without limits, so only a process that can be killed may run it.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field

from pyiceberg.typedef import Identifier

from holdfast.errors import ConditionFailed
from holdfast_gateways.tables import properties
from holdfast_gateways.tables.compaction import Compaction
from holdfast_gateways.tables.corrections import require_sound_pyiceberg
from holdfast_gateways.tables.expiry import expire_snapshots
from holdfast_gateways.tables.orphans import SharedFilesError, remove_orphans
from holdfast_gateways.tables.warehouse import Warehouse
from holdfast_gateways.tables.yielding import pause_s


@dataclass(slots=True)
class MaintenanceReport:
    """What a pass has done."""

    files_rewritten: int = 0
    files_written: int = 0
    manifests_rewritten: int = 0
    snapshots_expired: int = 0
    files_deleted: int = 0
    bytes_deleted: int = 0
    skipped: list[str] = field(default_factory=list)
    """What was left undone on purpose, and why."""
    due_in_s: float = math.inf
    """The seconds until another pass will have work, even without a further commit."""


def maintain_table(
    warehouse: Warehouse,
    name: Identifier,
    *,
    memory_bytes: int = 2 << 30,
    rewrite_s: float = 120.0,
    in_background: bool = False,
) -> MaintenanceReport:
    """Compacts a table, expires its snapshots and deletes its orphaned files.

    A step that fails does not stop the others. The first error is raised at the end.

    Args:
        warehouse: The table's warehouse, whose key is used for every step.
        name: The table, with its namespace.
        memory_bytes: The process's memory limit. A new file holds a 16th of it, uncompressed.
        rewrite_s: After this time, compaction commits what it has, and leaves the rest.
        in_background: Whether to merge only what is worth it, and to skip a table that opts out.
    """
    if in_background:
        require_sound_pyiceberg()
    report, metadata = MaintenanceReport(), warehouse.state_of(name).metadata
    if in_background and not properties.flag(metadata, properties.MAINTENANCE_ENABLED, True):
        return report
    errors: list[Exception] = []

    @contextmanager
    def step(what: str) -> Iterator[None]:
        try:
            yield
        except ConditionFailed as conflict:
            report.skipped.append(f"{what}: {conflict.message}")
            report.due_in_s = 0
        except SharedFilesError as shared:
            report.skipped.append(f"{what}: {shared}")
        except Exception as error:
            errors.append(error)

    if in_background and (paused_s := pause_s(metadata)):
        report.due_in_s = paused_s
    else:
        with step("compaction"):
            end_s = time.monotonic() + rewrite_s
            compaction = Compaction(warehouse.state_of(name), memory_bytes, fully=not in_background)
            _rewrite(compaction, report, step, end_s)
            compaction.commit(warehouse, name)
            report.files_rewritten = len(compaction.removed)
            report.files_written = len(compaction.added)
            report.manifests_rewritten = compaction.manifests_replaced
    with step("expiry"):
        report.snapshots_expired, due_in_s = expire_snapshots(warehouse, name)
        report.due_in_s = min(report.due_in_s, due_in_s)
    with step("removal of orphaned files"):
        deleted, due_in_s = remove_orphans(warehouse, name)
        report.files_deleted, report.bytes_deleted = len(deleted), sum(it.size for it in deleted)
        report.due_in_s = min(report.due_in_s, due_in_s)
    if errors:
        raise errors[0]
    return report


def _rewrite(
    compaction: Compaction,
    report: MaintenanceReport,
    step: Callable[[str], AbstractContextManager[None]],
    end_s: float,
) -> None:
    """Rewrites groups of files until the time is up. A group that fails does not stop the rest."""
    if not compaction.can_rewrite:
        report.skipped.append("compaction: only position deletes in Parquet can be applied")
    for group in compaction.groups():
        if compaction.removed and time.monotonic() > end_s:
            report.skipped.append("compaction: the time is up, and more files can be merged")
            report.due_in_s = 0
            break
        with step("compaction"):
            compaction.rewrite(group)
