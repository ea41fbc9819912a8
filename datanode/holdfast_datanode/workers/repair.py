"""Keeps this node's records of durable spaces equal to the newest ones in the cluster."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt
import structlog

from holdfast_datanode.cluster.durable_survey import (
    Groups,
    durable_survey,
    left_groups,
    owned_groups,
    serving_epoch,
)
from holdfast_datanode.cluster.missed_writes import MissedWrites
from holdfast_datanode.cluster.trust import Trust
from holdfast_datanode.cluster.view import View
from holdfast_datanode.config import MIB, WorkersConfig
from holdfast_datanode.workers.budget import Budget
from holdfast_datanode.workers.rebuild import COUNTERS, step_bytes
from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_kvstore.runtime.jobs import Job
from holdfast_native import DurableSurvey, Node

_log = structlog.get_logger(__name__)
_STEP_DEADLINE_MS = 5_000
_TICK_S = 0.25
"""The longest time between two checks of whether the native node has found groups to repair."""
_SETTLE_S = 0.2
"""How long a survey waits after a new map, so that a burst of maps causes only one survey."""
_SUSPECT_S = 1.0
"""How long a survey waits after a write seems to be missing, as it may still be in flight."""
_RETURN_S = 3.0
"""How long a survey waits after the node lease has expired and been renewed, so that clients have
resumed writing to this node."""
_TOMBSTONES_S = 10.0
"""The interval of surveys while tombstones fill more than half of the room reserved for them."""
_BACKOFF = Backoff(1.0, 30.0)
"""The growing pause after a survey that left groups incomplete."""
_REST_SHARE = 9
"""The pause after a survey, as a multiple of its duration. Without it, surveys would run constantly
while groups move, because each new map starts one."""
_PLAN_S_MIN = 10.0
"""The least time for fetching what one survey found missing, before a new survey may start."""


@dataclass(frozen=True, slots=True)
class RepairBudgets:
    """The bandwidths that repair shares with the workers for cache blocks."""

    rebuild: Budget
    move: Budget


@dataclass
class _Round:
    """One survey, and then the fetching of what it found missing."""

    survey: DurableSurvey | None
    """The survey in progress, or None once it has ended."""
    groups: Groups
    epoch: int
    """The epoch of the survey's map, or 0 if that map says that this node is down."""
    since_s: float
    """When the survey began, and later when it ended."""
    is_move: bool = False
    rebuilt: int = 0


class RepairWorker(Job):
    """Rebuilds lost durable blocks, applies missed writes and backfills groups, all by surveys.

    A survey compares records with the other nodes and plans what to fetch. All groups are surveyed
    after a map change, after missed writes, and periodically. A single group is surveyed when it
    may be out of date, and again after a rebuild of shards. A group is *complete* when this node
    has every write that was acknowledged before the survey.
    """

    name = "repair"

    def __init__(
        self,
        node: Node,
        view: View,
        ticket: Callable[[], bytes],
        config: WorkersConfig,
        budgets: RepairBudgets,
        trust: Trust,
        missed: MissedWrites,
        *,
        on_damage: Callable[[], None],
    ) -> None:
        super().__init__()
        self._node = node
        self._view = view
        self._ticket = ticket
        self._config = config
        self._budgets = budgets
        self._trust = trust
        self._missed = missed
        self._surveyed_for = missed.counted
        """The count of missed writes when the last survey of all groups began."""
        self._on_damage = on_damage
        self._map: ClusterMap | None = None
        self._owned = self._suspect = self._incomplete = np.zeros(0, dtype=np.bool_)
        self._owned_or_left = self._owned
        self.complete: npt.NDArray[np.int64] = np.zeros(0, dtype=np.int64)
        """For each group, the epoch of the newest survey that left it complete."""
        self._round: _Round | None = None
        self._due_s = self._full_due_s = math.inf
        self._rested_s = 0.0
        self._pauses = _BACKOFF.pauses()
        self._lapses = 0
        self._progress = dict.fromkeys((*COUNTERS, "blocks_taken", "bytes_taken"), 0)

    def status(self) -> dict[str, int]:
        """Counts since start; `chunks_missing` and `groups_incomplete` are of the last survey."""
        return self._progress | {"groups_incomplete": int(self._incomplete.sum())}

    def work(self) -> float | None:
        round_ = self._round
        if round_ is not None and round_.survey is not None:
            self._survey(round_, round_.survey)
            return 0
        map_, now_s = self._view.map, time.monotonic()
        if map_ is None or map_.epoch != self._view.epoch:
            return _TICK_S
        self._note_news(map_, now_s)
        due_s = max(min(self._due_s, self._full_due_s), self._rested_s)
        if now_s >= due_s and (round_ is None or now_s - round_.since_s >= _PLAN_S_MIN):
            self._begin(map_, now_s)
            return 0
        if round_ is not None:
            budget = self._budgets.move if round_.is_move else self._budgets.rebuild
            return min(budget.rest_s(), _TICK_S) or self._fetch(round_)
        return min(due_s - now_s, _TICK_S)

    def _note_news(self, map_: ClusterMap, now_s: float) -> None:
        """Moves the next survey up after a new map, an expired lease, a missed write or damage."""
        if map_ is not self._map:
            self._map, self._owned = map_, owned_groups(map_, self._view.node)
            self._owned_or_left = self._owned | left_groups(map_, self._view.node)
            if not self._owned.any():
                self._round = None  # Its plan is for groups that have all moved away.
            if map_.group_count != len(self.complete):
                self.complete = np.zeros(map_.group_count, dtype=np.int64)
                self._suspect, self._incomplete = self._owned.copy(), self._owned.copy()
                self._round = None
            self._pauses = _BACKOFF.pauses()
            self._full_due_s = min(self._full_due_s, now_s + _SETTLE_S)
        if self._trust.lapses != self._lapses:
            self._lapses = self._trust.lapses
            self._full_due_s = min(self._full_due_s, now_s + _RETURN_S)
        if self._missed.counted != self._surveyed_for:
            self._full_due_s = min(self._full_due_s, now_s + _SUSPECT_S)
        groups, damaged, has_many_tombstones = self._node.take_repair_needs(map_.group_count)
        if groups:
            self._suspect[groups] = True
            self._due_s = min(self._due_s, now_s + (0 if damaged else _SUSPECT_S))
        if damaged:
            _log.warning("dropped unreadable durable blocks; rebuilding them", blocks=damaged)
            self._on_damage()
        if has_many_tombstones:
            self._full_due_s = min(self._full_due_s, now_s + _TOMBSTONES_S)
        # Until a group has moved away from an empty disk, readers ask this node about it, and must
        # not take its lack of a block for an answer.
        asked = self._owned_or_left if self._trust.is_recovering else self._owned
        self._trust.note_repaired(int(self.complete[asked].min(initial=map_.epoch)))

    def _begin(self, map_: ClusterMap, now_s: float) -> None:
        groups: Groups = self._owned.copy()
        if now_s >= self._full_due_s:
            self._full_due_s = now_s + self._config.rebuild_interval_s
            self._surveyed_for = self._missed.counted
        else:
            groups &= self._suspect | self._incomplete
        self._due_s, self._incomplete = math.inf, groups
        self._suspect[:] = False
        # Without durable spaces nobody needs to be asked, and every group is complete.
        asked = groups if self._view.durable else np.zeros_like(groups)
        torn_after_s = self._config.durable_orphan_gc_after_s
        survey = durable_survey(
            self._node, self._view, map_, asked, torn_after_s, _STEP_DEADLINE_MS
        )
        self._round = _Round(survey, groups.copy(), serving_epoch(map_, self._view.node), now_s)
        self._note_complete(self._round, np.flatnonzero(groups & ~asked).tolist())

    def _survey(self, round_: _Round, survey: DurableSurvey) -> None:
        ticket = self._ticket() if self._incomplete.any() else None
        has_ended, missing, dropped, unheard = survey.step(ticket)
        self._progress["leftovers_dropped"] += dropped
        if not has_ended:
            return
        now_s = time.monotonic()
        # Do not pause after a survey that waited for an unresponsive node: waiting is no load.
        self._rested_s = now_s + (0 if unheard else _REST_SHARE * (now_s - round_.since_s))
        round_.survey, round_.since_s = None, now_s
        self._progress["surveys"] += 1
        self._progress["chunks_missing"] = missing
        if missing:
            _log.info("durable chunks missing", chunks=missing)

    def _fetch(self, round_: _Round) -> float:
        if not self._incomplete.any():
            self._end(round_)
            return 0
        config, budgets, began_s = self._config, self._budgets, time.monotonic()
        step = config.move_step_mib * MIB if round_.is_move else step_bytes(config, budgets.rebuild)
        counts, is_move, complete = self._node.repair(self._ticket(), step, _STEP_DEADLINE_MS)
        planned, chunks, nbytes, bytes_read, failed, without_room = counts
        round_.is_move = is_move
        (budgets.move if is_move else budgets.rebuild).spend(bytes_read, time.monotonic() - began_s)
        if is_move:
            self._progress["blocks_taken"] += chunks
            self._progress["bytes_taken"] += nbytes
        else:
            round_.rebuilt += chunks
            if chunks and self._view.cut:
                # Since the survey, another owner may have returned with the same shard, or made it.
                self._suspect |= round_.groups
            self._progress["chunks_rebuilt"] += chunks
            self._progress["bytes_read"] += bytes_read
        self._progress["chunks_failed"] += failed
        self._progress["chunks_without_room"] += without_room
        self._note_complete(round_, complete)
        if not planned:
            self._end(round_)
        return 0

    def _note_complete(self, round_: _Round, groups: list[int]) -> None:
        self._incomplete[groups] = False
        self.complete[groups] = np.maximum(self.complete[groups], round_.epoch)

    def _end(self, round_: _Round) -> None:
        self._round, now_s = None, time.monotonic()
        if round_.rebuilt:
            _log.info("durable chunks rebuilt", chunks=round_.rebuilt)
            if self._suspect.any():
                self._due_s = min(self._due_s, now_s + _SUSPECT_S)
        if self._incomplete.any():
            self._due_s = min(self._due_s, now_s + next(self._pauses))
        else:
            self._pauses = _BACKOFF.pauses()
            self._progress["chunks_missing"] = 0
            self._missed.repaired = self._surveyed_for
