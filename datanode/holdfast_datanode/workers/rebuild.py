"""Rebuilds the chunks and copies of cache blocks that this node should hold and has lost.

It finds them by a survey, which compares the node's blocks with those of the other owners.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass

import numpy as np
import structlog

from holdfast_datanode.cluster.assignment import Assignment, bitmap
from holdfast_datanode.cluster.durable_survey import owned_groups, serving_epoch
from holdfast_datanode.cluster.view import View
from holdfast_datanode.config import MIB, WorkersConfig
from holdfast_datanode.native.interface import Rebuilder
from holdfast_datanode.workers.budget import Budget
from holdfast_kvstore.cluster.cluster_map import ClusterMap, absent
from holdfast_kvstore.runtime.jobs import Job

_log = structlog.get_logger(__name__)
COUNTERS = (
    *("surveys", "chunks_missing", "chunks_rebuilt", "bytes_read"),
    *("chunks_failed", "chunks_without_room", "leftovers_dropped"),
)
"""The progress counters that this worker and the repair worker both keep."""
ASSURED_MIB_PER_S = 128
"""The default bandwidth of rebuilds, however busy the clients are."""
_CLIENT_SHARE_MAX = 0.25
"""Once clients keep the nodes busy for this share of the time, rebuilds get nothing beyond that."""
_IDLE_SHARE = 0.75
_STEP_DEADLINE_MS = 5_000
_SETTLE_S = 0.5
"""How long a survey waits after a new map, so that a burst of maps causes only one survey."""
_REST_SHARE = 9
"""The pause after a survey, as a multiple of its duration. Without it, surveys would run constantly
while groups move, because each new map starts one."""
_BURST_S = 0.02
"""The longest burst that the rebuild budget allows. A longer one would slow clients noticeably."""
_NEVER_MS = 1 << 62
_AGAIN_S_MIN = 2.0
"""The first retry delay after a rebuild failed or an owner did not respond. It then doubles."""
_TICK_S = 0.25
"""The longest wait between steps, so that a late step reveals a stall of the process."""
_STANDSTILL_S = 0.2
"""If this process stalls for this long, clients may write blocks without this node."""
_RETURN_S = 5.0
"""How long a survey waits after a stall, so that clients have resumed writing to this node."""
_EARLY_SHARE = 10
"""Stalls trigger at most this many surveys per `rebuild_interval_s`. A busy host stalls often."""


def rebuild_budget(
    config: WorkersConfig,
    monotonic_s: Callable[[], float] = time.monotonic,
    client_share: Callable[[], float] = lambda: 1.0,
) -> Budget:
    """Returns the bandwidth that the rebuilds of cache and durable blocks share. `client_share`
    returns the share of the time in which the data nodes serve clients."""
    if config.rebuild_mib_per_s:
        return Budget(config.rebuild_mib_per_s * MIB, monotonic_s, _BURST_S)

    def spare_share() -> float:
        return max(0.0, 1 - client_share() / _CLIENT_SHARE_MAX)

    return Budget(ASSURED_MIB_PER_S * MIB, monotonic_s, _BURST_S, spare_share)


def step_bytes(config: WorkersConfig, budget: Budget) -> int:
    """Returns the size of a rebuild step. Small ones disturb clients less, and are slower."""
    is_idle = budget.spare_share() > _IDLE_SHARE
    return max(config.rebuild_step_mib, config.move_step_mib if is_idle else 0) * MIB


@dataclass
class _Survey:
    """One survey of this node's groups under one map. It takes several steps."""

    map: ClusterMap
    groups: bytes
    away: int
    """The most previous owners that any one of this node's groups has that are not serving."""
    next_group: int = 0
    unheard: int = 0

    @classmethod
    def of(cls, map_: ClusterMap, node: int) -> _Survey:
        mine = owned_groups(map_, node)
        left = absent(map_.previous, map_.owners)
        serves = left & np.array([n.is_asked for n in map_.nodes])[map_.previous]
        moving = serves.any(axis=1)
        return cls(
            map=map_,
            groups=bitmap(mine & ~moving),
            away=int((left & ~serves).sum(axis=1)[mine].max(initial=0)),
        )


@dataclass
class _Outcome:
    begun_s: float = 0.0
    unheard: int = 0
    epoch: int = 0
    """The epoch of the survey's map, or 0 if that map says that this node is down."""
    made: int = 0
    nbytes: int = 0
    failed: int = 0
    without_room: int = 0


class RebuildWorker(Job):
    """Surveys this node's groups and rebuilds the missing chunks, until none is missing.

    A survey begins after each change of the cluster map, soon after a stall of this process (during
    which clients wrote without it), and otherwise at an interval. Groups that are still moving are
    left to the backfill. No state is kept between surveys, so a restart loses no progress.
    """

    name = "rebuild"

    def __init__(
        self,
        node: Rebuilder,
        view: View,
        ticket: Callable[[], bytes],
        config: WorkersConfig,
        *,
        budget: Budget | None = None,
        durable_status: Callable[[], Mapping[str, int]] = dict,
        monotonic_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """`durable_status` returns the repair worker's counters, which `status` adds to its own."""
        super().__init__()
        self._node = node
        self._view = view
        self._ticket = ticket
        self._config = config
        self._durable_status = durable_status
        self._monotonic_s = monotonic_s
        self._budget = budget or rebuild_budget(config, monotonic_s)
        self._assignment: Assignment | None = None
        self._due_s = self._begun_s = self._rested_s = 0.0
        self._again_s = _AGAIN_S_MIN
        self._next_step_s = math.inf
        self._surveyed: _Survey | None = None
        self.passed_epoch = 0
        """The epoch of the last map under which the node rebuilt all that it could. Chunks may
        still be missing, because a full or busy cache may never have room for them all."""
        self._planned = 0
        self._outcome = _Outcome()
        self._progress = dict.fromkeys(COUNTERS, 0)

    def status(self) -> dict[str, int]:
        """Returns counters since the start, except that `chunks_missing` is of the last survey."""
        durable = self._durable_status()
        return {name: count + durable.get(name, 0) for name, count in self._progress.items()}

    def work(self) -> float | None:
        now_s = self._monotonic_s()
        if now_s - self._next_step_s > _STANDSTILL_S:
            soonest_s = self._begun_s + self._config.rebuild_interval_s / _EARLY_SHARE
            self._due_s = min(self._due_s, max(now_s + _RETURN_S, soonest_s))
        rest_s = self._step()
        if rest_s is None:
            self._next_step_s = math.inf
            return None
        rest_s = min(rest_s, _TICK_S)
        self._next_step_s = self._monotonic_s() + rest_s
        return rest_s

    def _step(self) -> float | None:
        map_, assignment = self._view.map, self._view.assignment
        if map_ is None or assignment is None:
            return None
        now_s = self._monotonic_s()
        if assignment is not self._assignment:
            self._assignment = assignment
            self._again_s = _AGAIN_S_MIN
            self._due_s = min(self._due_s, now_s + _SETTLE_S)
        if self._surveyed is not None:
            self._survey(self._surveyed)
            return 0
        if self._planned:
            return self._budget.rest_s() or self._rebuild()
        due_s = max(self._due_s, self._rested_s)
        if now_s < due_s:
            return due_s - now_s
        self._begun_s = now_s
        self._surveyed = _Survey.of(map_, self._view.node)
        self._due_s = now_s + self._config.rebuild_interval_s
        return 0

    def _survey(self, survey: _Survey) -> None:
        view, map_ = self._view, survey.map
        survey.next_group, missing, dropped, unheard, _ = self._node.survey(
            [(n.id, n.tcp_address, n.is_asked) for n in map_.nodes],
            self._ticket(),
            map_.width,
            map_.owners.data,
            map_.previous.data,
            survey.groups,
            survey.next_group,
            view.spaces,
            view.cut,
            # Drop no orphans while a previous owner is away, as it may have the other chunks.
            _NEVER_MS if survey.away else self._config.orphan_gc_after_s * 1000,
            self._config.durable_orphan_gc_after_s * 1000,
            _STEP_DEADLINE_MS,
        )
        survey.unheard += unheard
        self._progress["leftovers_dropped"] += dropped
        if survey.next_group:
            return
        self._surveyed = None
        now_s = self._monotonic_s()
        self._rested_s = now_s + _REST_SHARE * (now_s - self._begun_s)
        self._progress["surveys"] += 1
        self._progress["chunks_missing"] = self._planned = missing
        self._outcome = _Outcome(now_s, survey.unheard, serving_epoch(map_, view.node))
        if missing:
            _log.info("chunks missing", chunks=missing)
        else:
            self._finish()

    def _rebuild(self) -> float:
        began_s = self._monotonic_s()
        self._planned, made, nbytes, nbytes_read, failed, no_room = self._node.rebuild(
            self._ticket(), step_bytes(self._config, self._budget), _STEP_DEADLINE_MS
        )
        self._budget.spend(nbytes_read, self._monotonic_s() - began_s)
        outcome = self._outcome
        outcome.made += made
        outcome.nbytes += nbytes
        outcome.failed += failed
        outcome.without_room += no_room
        self._progress["chunks_rebuilt"] += made
        self._progress["bytes_read"] += nbytes_read
        self._progress["chunks_failed"] += failed
        self._progress["chunks_without_room"] += no_room
        if not self._planned:
            _log.info(
                "chunks rebuilt",
                chunks=outcome.made,
                bytes=outcome.nbytes,
                seconds=round(self._monotonic_s() - outcome.begun_s, 3),
                failed=outcome.failed,
                without_room=outcome.without_room,
            )
            self._finish()
        return 0

    def _finish(self) -> None:
        """Schedules the next survey: at once to confirm a rebuild, or with a backoff after
        failures. Chunks that found no room wait for the next regular survey."""
        outcome, now_s = self._outcome, self._monotonic_s()
        if outcome.without_room or not outcome.unheard:
            self.passed_epoch = outcome.epoch
        if outcome.without_room:
            return
        if outcome.failed or outcome.unheard:
            self._due_s = min(self._due_s, now_s + self._again_s)
            self._again_s = min(2 * self._again_s, self._config.rebuild_interval_s)
        elif outcome.made:
            self._due_s = now_s
