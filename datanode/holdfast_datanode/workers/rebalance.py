"""Backfills this node's groups from their previous owners and reports when it has finished."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Protocol

import numpy as np
import numpy.typing as npt
import structlog

from holdfast_datanode.cluster.assignment import Assignment, Source, bitmap
from holdfast_datanode.cluster.view import View
from holdfast_datanode.config import MIB, WorkersConfig
from holdfast_datanode.native.interface import BlockMover, SpaceTerms
from holdfast_datanode.workers.budget import Budget
from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_kvstore.errors import StaleEpoch
from holdfast_kvstore.runtime.jobs import Job
from holdfast_native import NativeError

_log = structlog.get_logger(__name__)
_REPORT_AGAIN_S = 3.0
"""How often to report a backfilled group again while the map still shows it as moving. A report can
be lost, or arrive before the group's other owners have finished."""
_NEWER_MAP_S = 0.2
"""The retry delay for a report that was refused because this node's map is outdated."""
_DURABLE_LOOK_S = 0.2
"""How often to check a group that waits for its durable blocks."""
_REST_SHARE_MAX = 9
"""The longest pause after a failed step, as a multiple of that step's duration."""

Report = Callable[[int, list[int]], None]
"""Reports backfilled groups, given the map's epoch and their numbers. Raises HoldfastError."""


class DurableProgress(Protocol):
    """The progress of the repair worker, which backfills the durable blocks."""

    @property
    def complete(self) -> npt.NDArray[np.int64]:
        """For each group, the epoch of the last survey after which this node lacked no write."""

    def status(self) -> Mapping[str, int]:
        """Returns the progress counters, including `blocks_taken` and `bytes_taken`."""


@dataclass
class _Pass:
    """One pass over the blocks that a previous owner holds of some groups."""

    source: Source
    groups: frozenset[int]
    cursor: int = 0
    blocks_taken: int = 0
    failed_in_a_row: int = 0
    next_step_at_s: float = 0.0
    down_since_s: float | None = None


class RebalanceWorker(Job):
    """Backfills the cache blocks of each group that has moved to this node, in bounded time.

    A previous owner that is gone, or unreadable within the configured limits, is abandoned, and the
    blocks that only it held are lost. Erasure-coded chunks come only from the owner that this node
    replaces. A group is reported once its cache blocks are copied and the repair worker has found
    its durable blocks complete.
    """

    name = "move"

    def __init__(
        self,
        blocks: BlockMover,
        view: View,
        ticket: Callable[[], bytes],
        report: Report,
        config: WorkersConfig,
        durable: DurableProgress,
        *,
        budget: Budget | None = None,
        monotonic_s: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__()
        self._blocks = blocks
        self._view = view
        self._ticket = ticket
        self._report = report
        self._config = config
        self._durable = durable
        self._monotonic_s = monotonic_s
        self._budget = budget or Budget(config.move_mib_per_s * MIB, monotonic_s)
        self._assignment: Assignment | None = None
        self._passes: dict[Source, _Pass] = {}
        self._taken: dict[Source, set[int]] = {}
        self._reported_at_s: dict[int, float] = {}
        self._report_at_s: float | None = None
        self._progress = {"blocks_taken": 0, "bytes_taken": 0, "groups_reported": 0, "given_up": 0}
        self._pending_since: dict[int, int] = {}
        self._lock = threading.Lock()
        self._lasting: Mapping[Source, frozenset[int]] | None = None
        """The moves that were in every view since `_adopt` last ran, or None if no view came
        since."""

    def wake(self) -> None:
        """Wakes the worker for a new view. Records at once which moves the view has ended, because
        another view can replace it before `work` runs."""
        assignment = self._view.assignment
        if assignment is not None:
            with self._lock:
                self._lasting = self._lasts(assignment)
        super().wake()

    def _lasts(self, assignment: Assignment) -> Mapping[Source, frozenset[int]]:
        if self._lasting is None:
            return assignment.moves
        known = self._lasting
        return {
            source: groups & known.get(source, frozenset())
            for source, groups in assignment.moves.items()
        }

    def status(self) -> dict[str, int]:
        """Returns the counters of this worker, including the durable blocks that repair copied."""
        assignment, durable = self._assignment, self._durable.status()
        progress = self._progress | {"awaited": 0, "groups_pending": 0}
        for name in ("blocks_taken", "bytes_taken"):
            progress[name] += durable.get(name, 0)
        if assignment is not None:
            waiting = assignment.pending - self._durable_epochs(assignment).keys()
            away = (s for s, groups in assignment.moves.items() if groups & waiting)
            progress["awaited"] = len(
                {s.peer for s in away if not assignment.peers[s.peer].is_asked}
            )
            progress["groups_pending"] = len(assignment.pending)
        return progress

    def work(self) -> float | None:
        assignment = self._view.assignment
        if assignment is None:
            return None
        if assignment is not self._assignment:
            self._adopt(assignment)
        now_s = self._monotonic_s()
        if self._report_at_s is not None and now_s >= self._report_at_s:
            self._report_taken(assignment, now_s)
            return 0
        due = min(self._passes.values(), key=lambda each: each.next_step_at_s, default=None)
        if due is not None:
            rest_s = max(self._budget.rest_s(), due.next_step_at_s - now_s)
            if rest_s > 0:
                return rest_s
            self._step(assignment, due, now_s)
            return 0
        return None if self._report_at_s is None else max(0.0, self._report_at_s - now_s)

    def _adopt(self, assignment: Assignment) -> None:
        """Starts passes for new moves, and removes the moves that have ended from running passes.

        If a group moved away and back, its backfill starts over. The blocks copied so far have been
        dropped, and the earlier source may have missed deletes since it stopped being a previous
        owner.
        """
        if self._assignment is not None and self._assignment.group_count != assignment.group_count:
            # Groups were split, so the old group numbers no longer mean the same blocks.
            self._passes, self._taken, self._reported_at_s = {}, {}, {}
            self._pending_since = {}
        self._assignment = assignment
        self._report_at_s = self._monotonic_s()
        with self._lock:
            lasting = self._lasts(assignment)
            # If a newer view has already arrived, the next call of `_adopt` needs this result.
            self._lasting = None if assignment is self._view.assignment else lasting
        for source, pass_ in self._passes.items():
            pass_.groups &= lasting.get(source, frozenset())
        self._passes = {source: pass_ for source, pass_ in self._passes.items() if pass_.groups}
        self._taken = {s: taken & lasting[s] for s, taken in self._taken.items() if s in lasting}
        self._pending_since = {
            g: self._pending_since.get(g, assignment.epoch) for g in assignment.pending
        }
        self._reported_at_s = {
            g: at_s for g, at_s in self._reported_at_s.items() if g in assignment.pending
        }
        self._begin_passes(assignment)

    def _begin_passes(self, assignment: Assignment) -> None:
        for source, groups in assignment.moves.items():
            rest = groups - self._taken.setdefault(source, set())
            if rest and source not in self._passes:
                self._passes[source] = _Pass(source, frozenset(rest))

    def _step(self, assignment: Assignment, pass_: _Pass, now_s: float) -> None:
        spaces = self._spaces_of(pass_.source)
        if not spaces:
            self._finish(assignment, pass_)
            return
        peer = assignment.peers[pass_.source.peer]
        if peer.state is NodeState.OUT:
            self._give_up(assignment, pass_, "the node is out")
            return
        if peer.state is NodeState.DOWN:
            if pass_.down_since_s is None:
                pass_.down_since_s = now_s
            if now_s - pass_.down_since_s >= self._config.move_wait_down_s:
                self._give_up(assignment, pass_, "the node is down")
            else:
                pass_.next_step_at_s = now_s + self._config.move_retry_ms / 1000
            return
        pass_.down_since_s = None
        groups = np.zeros(assignment.group_count, dtype=np.bool_)
        groups[[g for g in pass_.groups if g < assignment.group_count]] = True
        try:
            cursor, blocks, nbytes = self._blocks.pull(
                peer.tcp_address,
                peer.id,
                self._ticket(),
                assignment.group_count,
                bitmap(groups),
                pass_.cursor,
                self._config.move_step_mib * MIB,
                self._config.move_step_deadline_ms,
                spaces,
            )
        except NativeError as error:
            self._note_failure(assignment, pass_, error, now_s)
            return
        self._budget.spend(nbytes)
        self._progress["blocks_taken"] += blocks
        self._progress["bytes_taken"] += nbytes
        pass_.blocks_taken += blocks
        pass_.failed_in_a_row = 0
        pass_.cursor = cursor
        pass_.next_step_at_s = now_s
        if cursor == 0:
            _log.info(
                "backfill from previous owner finished",
                peer=peer.id,
                place=pass_.source.place,
                owners=pass_.source.owners,
                groups=len(pass_.groups),
                blocks=pass_.blocks_taken,
            )
            self._finish(assignment, pass_)

    def _spaces_of(self, source: Source) -> dict[int, SpaceTerms]:
        cut = self._view.cut
        cached = ((n, terms) for n, terms in self._view.spaces.items() if not terms[5])
        if source.owners:
            return {n: terms for n, terms in cached if n in cut and terms[4] == source.owners}
        return {n: terms for n, terms in cached if n not in cut and terms[4] > source.place}

    def _note_failure(
        self, assignment: Assignment, pass_: _Pass, error: NativeError, begun_s: float
    ) -> None:
        pass_.failed_in_a_row += 1
        _log.warning("backfill step failed", peer=pass_.source.peer, error=str(error))
        now_s = self._monotonic_s()
        if pass_.failed_in_a_row >= self._config.move_tries_max:
            self._give_up(assignment, pass_, f"{pass_.failed_in_a_row} steps in a row failed")
        # Steps run one at a time, so a source that hangs delays all other sources. The longer the
        # failed step took, the longer this source therefore waits.
        rest_s = min(pass_.failed_in_a_row, _REST_SHARE_MAX) * (now_s - begun_s)
        again_s = now_s + max(rest_s, self._config.move_retry_ms / 1000)
        for each in self._passes.values():
            if each is pass_ or (rest_s > 1 and each.source.peer == pass_.source.peer):
                each.next_step_at_s = max(each.next_step_at_s, again_s)

    def _give_up(self, assignment: Assignment, pass_: _Pass, why: str) -> None:
        self._progress["given_up"] += 1
        _log.warning(
            "abandoned backfill from previous owner",
            peer=pass_.source.peer,
            groups=len(pass_.groups),
            why=why,
        )
        self._finish(assignment, pass_)

    def _finish(self, assignment: Assignment, pass_: _Pass) -> None:
        del self._passes[pass_.source]
        self._taken[pass_.source] |= pass_.groups & assignment.moves[pass_.source]
        self._report_at_s = self._monotonic_s()
        # A changed map may have added groups to this source while the pass was running.
        self._begin_passes(assignment)

    def _durable_epochs(self, assignment: Assignment) -> dict[int, int]:
        """Returns the pending groups whose durable blocks are all here, each with the epoch of the
        survey that confirmed it.

        A group's report carries that epoch, so that the leader does not apply it to a later move.
        """
        if not self._view.durable:
            return dict.fromkeys(assignment.pending, assignment.epoch)
        complete, since = self._durable.complete, self._pending_since
        if len(complete) != assignment.group_count:
            return {}
        epochs = {group: int(complete[group]) for group in assignment.pending}
        return {g: epoch for g, epoch in epochs.items() if epoch >= since.get(g, assignment.epoch)}

    def _report_taken(self, assignment: Assignment, now_s: float) -> None:
        waiting = {g for s, groups in assignment.moves.items() for g in groups - self._taken[s]}
        epochs = self._durable_epochs(assignment)
        taken = epochs.keys() - waiting
        ready: dict[int, list[int]] = {}
        for group in sorted(taken):
            if now_s >= self._reported_at_s.get(group, -_REPORT_AGAIN_S) + _REPORT_AGAIN_S:
                ready.setdefault(epochs[group], []).append(group)
        for epoch, groups in ready.items():
            try:
                self._report(epoch, groups)
            except StaleEpoch:
                self._report_at_s = now_s + _NEWER_MAP_S
                return
            self._reported_at_s |= dict.fromkeys(groups, now_s)
            self._progress["groups_reported"] += len(groups)
        due = [self._reported_at_s[group] + _REPORT_AGAIN_S for group in taken]
        if len(epochs) < len(assignment.pending):
            due.append(now_s + _DURABLE_LOOK_S)
        self._report_at_s = min(due, default=None)
