"""Tracks whether this node's durable records are up to date, so that others can rely on them."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from enum import IntEnum
from pathlib import Path
from typing import Protocol

import structlog

from holdfast_datanode.identity import write_durably

_log = structlog.get_logger(__name__)


class SyncState(IntEnum):
    """How up to date a node's durable records are. The values are those of the block protocol."""

    RECOVERING = 0
    """The flash was replaced, and not all records of the previous flash have been rebuilt yet."""
    BEHIND = 1
    """The node has everything that it acknowledged, but may have missed writes."""
    CURRENT = 2
    """The node was repaired, and has not been marked down since."""


class Trusted(Protocol):
    """The part of the native node that `Trust` uses."""

    @property
    def incarnation(self) -> int:
        """Identifies the node's flash store."""

    def set_trust(self, sync: int, lease_ms: int) -> None:
        """Sets the sync state and the node lease that the node reports with its records."""


class Trust:
    """Derives the sync state from heartbeats and repair, for the native node. Thread-safe.

    Each answered heartbeat grants a node lease: a time in which the cluster cannot mark the node
    down. If the lease expires and the map changes before it is renewed, the node may have been
    marked down and missed writes. Its state then falls to `BEHIND`, unless the leader knows better.
    """

    def __init__(
        self,
        node: Trusted,
        recovered_file: Path | None,
        *,
        is_new: bool,
        is_old_image: bool = False,
        is_incomplete: bool = False,
        monotonic_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """Determines the initial sync state.

        Args:
            recovered_file: Names the last flash store that was complete. None without flash.
            is_new: Whether this is the node's first join, so that it has missed nothing.
            is_old_image: Whether the flash lacks writes that this node has acknowledged.
            is_incomplete: Whether the cluster reports an unfinished rebuild on this flash. It is
                used only if `recovered_file` is missing.
        """
        self._node = node
        self._recovered_file = recovered_file
        self._monotonic_s = monotonic_s
        self._lock = threading.Lock()
        self._lease_until_s = -math.inf
        self._heard_epoch: int | None = None
        self.lapses = 0
        """How often the node lease has ended before it was renewed."""
        self.needed_epoch = math.inf
        """The node has caught up once every group is repaired under a map of at least this
        epoch."""
        if recovered_file and (is_old_image or (is_incomplete and not recovered_file.exists())):
            write_durably(recovered_file, b"0\n")  # 0 matches no flash, which forces a rebuild.
        if not is_new and self._has_new_flash():
            kind = "an old image" if is_old_image else "new"
            _log.warning(f"the flash is {kind}; rebuilding durable blocks from other nodes")
            self._state = SyncState.RECOVERING
        else:
            self._state = SyncState.CURRENT if is_new else SyncState.BEHIND
            self._remember_flash()
        self._publish()

    @property
    def has_lease(self) -> bool:
        """Whether the node lease is valid, so that the cluster cannot have marked the node down."""
        return self._monotonic_s() <= self._lease_until_s

    @property
    def is_current(self) -> bool:
        """Whether repair has fetched every write that the node missed while it was down."""
        return self._state is SyncState.CURRENT

    @property
    def is_recovering(self) -> bool:
        """Whether the flash was replaced, and its durable records are not all rebuilt yet."""
        return self._state is SyncState.RECOVERING

    def renew(self, sent_s: float, lease_s: float, epoch: int, up_since: int = 0) -> None:
        """Renews the node lease from the reply to a heartbeat that was sent at `sent_s`. `up_since`
        is an epoch from which the node has always been up, or 0 if the leader knows none."""
        with self._lock:
            if self._heard_epoch is None:
                self.needed_epoch = epoch
            elif self._monotonic_s() > self._lease_until_s:
                self.lapses += 1
                if epoch != self._heard_epoch and not 0 < up_since <= self._heard_epoch:
                    self._state = min(self._state, SyncState.BEHIND)
                    self.needed_epoch = epoch
            self._lease_until_s, self._heard_epoch = sent_s + lease_s, epoch
            self._publish()

    def note_repaired(self, epoch: int) -> None:
        """Records that every group was found complete under a map of at least this epoch."""
        with self._lock:
            if self._state is SyncState.CURRENT or epoch < self.needed_epoch:
                return
            if self._state is SyncState.RECOVERING:
                self._remember_flash()
                _log.info("finished rebuilding durable blocks on the new flash")
            self._state = SyncState.CURRENT
            self._publish()

    def end_lease(self) -> None:
        """Ends the node lease. Call it before the node asks the cluster to mark it down."""
        with self._lock:
            self._lease_until_s = -math.inf
            self._publish()

    def _publish(self) -> None:
        left_s = max(0.0, self._lease_until_s - self._monotonic_s())
        self._node.set_trust(self._state, int(left_s * 1000))

    def _known_flash(self) -> bytes | None:
        try:
            return self._recovered_file.read_bytes().strip() if self._recovered_file else None
        except FileNotFoundError:
            return None

    def _has_new_flash(self) -> bool:
        return self._known_flash() not in (None, b"%d" % self._node.incarnation)

    def _remember_flash(self) -> None:
        name = b"%d" % self._node.incarnation
        if self._recovered_file is not None and self._known_flash() != name:
            write_durably(self._recovered_file, name + b"\n")
