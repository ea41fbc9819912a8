"""Decides which orphaned chunks a scan deletes.

An *orphan* is a chunk that no slice record accounts for. It is deleted only if two scans, a grace
period apart, have found it with the same stamp, and the metadata store is intact.

An orphan is *whole* if all its copies or shards exist. A node that misses a delete leaves only a
partial orphan. A whole one normally comes only from a put that arrives after its slice was
collected, and such puts are rare. Many whole orphans therefore suggest that the metadata has lost
files. In that case, no orphan is deleted.
"""

from __future__ import annotations

import time
from collections.abc import Callable

import numpy as np
import numpy.typing as npt
import structlog

from holdfast_metanode.cluster.chunks import Chunks, SpaceAccess
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.rollback import may_delete_chunks
from holdfast_metanode.controller.scan.comparison import (
    COUNTED,
    Counted,
    Differences,
    owners_of,
    stored_bytes,
)
from holdfast_native import KeyStatus

_LOG = structlog.get_logger("controller")
_KEYS_PER_CALL = 2048
_EXPLAINED_MIN, _EXPLAINED_MAX = 16, 4096
_CHUNKS_PER_EXPLAINED = 1000
"""A scan tolerates one whole orphan per this many chunks in use. The resulting number is clamped to
the range from `_EXPLAINED_MIN` to `_EXPLAINED_MAX`."""

Open = Callable[[Differences, int], tuple[Chunks, SpaceAccess]]
"""Opens a client for the space with the given number."""


def count_newer(found: Differences, epoch: int) -> int:
    """Returns how many orphans were written under a later cluster map than the state has."""
    return int((_epochs(found.orphans) > epoch).sum())


class Orphans:
    """Remembers the orphans of the last scan. `pause` is called between calls to data nodes."""

    def __init__(self, member: MemberContext, open_space: Open, pause: Callable[[], None]) -> None:
        self._member, self._open, self._pause = member, open_space, pause
        self._seen: Counted = np.zeros(0, COUNTED)
        self._deletable_at_s = 0.0
        self._is_held = False

    def forget(self) -> None:
        """Forgets the known orphans, so that none is deleted until two more scans have found it."""
        self._seen, self._is_held = np.zeros(0, COUNTED), False

    @property
    def is_due(self) -> bool:
        """Whether a scan that begins now may delete what the last one has found."""
        return time.monotonic() >= self._deletable_at_s

    @property
    def due_s(self) -> float | None:
        """When a further scan could delete something, if ever."""
        return self._deletable_at_s if len(self._seen) and not self._is_held else None

    def settle(self, found: Differences, approved_epoch: int, may_delete: bool) -> None:
        """Deletes the orphans that are safe to delete, and updates the summary. Blocks."""
        orphans, summary = found.orphans, found.summary
        is_old = np.isin(_versions(orphans), _versions(self._seen))
        old = orphans[is_old]
        lacking = (owners_of(found.spaces, old) - old["parts"])[_epochs(old) >= approved_epoch]
        whole = int((lacking <= 0).sum())
        explained = np.clip(summary.chunks // _CHUNKS_PER_EXPLAINED, _EXPLAINED_MIN, _EXPLAINED_MAX)
        # Also count the orphans that may prove whole once absent nodes return: too many of those
        # stop the deletion too. The summary reports only the orphans that are known to be whole.
        self._is_held = bool((lacking <= len(summary.absent_nodes)).sum() > explained)
        if len(old) and (self._is_held or not may_delete):
            self._seen, summary.unexplained_chunks = old, whole if whole > explained else 0
            return
        if len(old):
            self._member.store.verify()  # A damaged page must not make chunks seem orphaned.
        self._seen = orphans[~is_old]
        self._deletable_at_s = time.monotonic() + self._member.config.volumes.gc_grace_s
        for number in np.unique(old["space"]).tolist():
            blocks = old[old["space"] == number]
            for first in range(0, len(blocks), _KEYS_PER_CALL):
                self._delete(found, number, blocks[first : first + _KEYS_PER_CALL])
        if summary.deleted_bytes:
            _LOG.info("deleted orphaned chunks", bytes=summary.deleted_bytes)

    def _delete(self, found: Differences, number: int, blocks: Counted) -> None:
        self._pause()
        chunks, space = self._open(found, number)
        with self._member.machine.view() as view:
            if not may_delete_chunks(self._member, view):  # A later scan finds these orphans again.
                return
        ids = np.stack([blocks["head"], blocks["tail"]], axis=1).tobytes()
        with chunks:
            statuses = chunks.delete_seen(space, ids, blocks["stamp"].tobytes())
        is_gone = np.frombuffer(statuses, np.uint8) == KeyStatus.HIT
        found.summary.deleted_bytes += stored_bytes(found.spaces, blocks[is_gone])


def _epochs(blocks: Counted) -> npt.NDArray[np.uint32]:
    return np.ascontiguousarray(blocks["stamp"]).view("<u4, V6")["f0"]


def _versions(blocks: Counted) -> Counted:
    """Returns the id, space and stamp of each block as one value."""
    size = COUNTED.itemsize
    return blocks.view(np.uint8).reshape(-1, size)[:, :-1].copy().view(f"S{size - 1}")[:, 0]
