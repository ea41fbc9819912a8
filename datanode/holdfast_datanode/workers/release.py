"""Drops the blocks of groups that have moved away from this node."""

from __future__ import annotations

import time
from collections.abc import Callable

from holdfast_datanode.cluster.assignment import Assignment
from holdfast_datanode.cluster.view import View
from holdfast_datanode.native.interface import BlockMover
from holdfast_kvstore.runtime.jobs import Job
from holdfast_proto.recovery_pb2 import NodeKnowledge

_PASSES = 2
"""The passes over the index. A put that was admitted under the old map may store its block after
the first pass, so a second one is needed."""
_REST_S = 0.001
"""The pause between steps, so that a thread that applies a new view can get the view's lock."""
_STORE_REST_S_PER_SPACE = 0.000_1
"""Saving takes longer the more spaces exist, so changes of spaces are saved together for longer."""
_STORE_REST_S_MAX = 5.0


class ReleaseWorker(Job):
    """Drops the blocks of all groups except those that this node owns or is handing over.

    The blocks stay for `delay_ms`, because clients with an older map still read them here. Before
    any are dropped, `store` saves the map, from which a restored cluster can learn their new
    owners.
    """

    name = "release"

    def __init__(
        self,
        blocks: BlockMover,
        view: View,
        delay_ms: int,
        *,
        store: Callable[[NodeKnowledge], None] = lambda _: None,
        monotonic_s: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__()
        self._blocks = blocks
        self._view = view
        self._store = store
        self._stored_version, self._store_at_s = 0, 0.0
        self._stored_assignment: Assignment | None = None
        self._delay_s = delay_ms / 1000
        self._monotonic_s = monotonic_s
        self._due_s = 0.0
        self._kept: tuple[int, bytes, int] | None = None
        self._passes_left = 0
        self._passes = 0

    def work(self) -> float | None:
        """Saves what the node knows, and sweeps a bounded part of the index if that is due."""
        view, now_s = self._view, self._monotonic_s()
        with view.held() as assignment:
            is_recovering, is_unsaved = view.is_recovering, view.version != self._stored_version
            is_due = assignment is not self._stored_assignment or now_s >= self._store_at_s
            known = view.knowledge if is_unsaved and is_due else None
        if known is not None:
            self._store(known)
            self._stored_version, self._stored_assignment = known.view_version, assignment
            rest_s = min(_STORE_REST_S_PER_SPACE * len(known.spaces), _STORE_REST_S_MAX)
            self._store_at_s = now_s + rest_s
        sweep_in_s = self._sweep(assignment, is_recovering)
        if is_unsaved and not is_due:
            return min(self._store_at_s - now_s, sweep_in_s or _STORE_REST_S_MAX)
        return sweep_in_s

    def _sweep(self, assignment: Assignment | None, is_recovering: bool) -> float | None:
        if assignment is None or assignment.kept is None or is_recovering:
            return None
        wanted = (assignment.group_count, assignment.kept, assignment.space_last)
        if wanted != self._kept:
            self._kept, self._passes_left = wanted, _PASSES
            self._due_s = self._monotonic_s() + self._delay_s
        if not self._passes_left:
            return None
        rest_s = self._due_s - self._monotonic_s()
        if rest_s > 0:
            return rest_s
        with self._view.held() as present:
            # If the assignment has changed, a sweep could drop blocks of newly owned groups.
            done = present is assignment and self._blocks.retain_groups(*wanted)
        if not done:
            return _REST_S
        self._passes += 1
        self._passes_left -= 1
        self._due_s = self._monotonic_s() + self._delay_s
        return self._delay_s if self._passes_left else None

    def status(self) -> dict[str, int]:
        return {"passes": self._passes}
