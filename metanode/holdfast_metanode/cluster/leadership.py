"""Tracks whether this member is the leader, and reports interruptions to the failure detector.

It runs as a task of its own, because one round of the reconciler can block for seconds.
"""

from __future__ import annotations

from collections.abc import Callable

from holdfast_kvstore.runtime.jobs import Jobs
from holdfast_metanode.clock import Clock
from holdfast_metanode.cluster.failure_detector import FailureDetector
from holdfast_metanode.raft.interfaces import RoleStatus

_INTERVAL_MS = 100
_LATE_MS = 100
"""If `look` is called this much later than planned, the process counts as having been paused."""


class Leadership:
    """Notifies the failure detector when this member was paused or was not the leader, so that data
    nodes are not blamed for the heartbeats that it missed."""

    def __init__(
        self, role_status: Callable[[], RoleStatus], clock: Clock, detector: FailureDetector
    ) -> None:
        self._role_status = role_status
        self._clock = clock
        self._detector = detector
        self._looked_at_ms = clock.monotonic_ms()
        self._term: int | None = None
        self._interrupted = False
        self._number = 0
        self.since_ms = 0
        """When the present leadership began, on the monotonic clock."""

    async def run(self, jobs: Jobs) -> None:

        async def step() -> None:
            self.look()

        await jobs.repeat("leadership", step, _INTERVAL_MS / 1000, at_once=True)

    def look(self) -> int | None:
        """Returns the number of the current period of leadership, or None if not the leader.

        An interruption starts a new period even within one term. During the interruption,
        heartbeats were redirected to other members, so no node is marked down for missing them.
        """
        now_ms = self._clock.monotonic_ms()
        late_ms = now_ms - self._looked_at_ms - _INTERVAL_MS
        self._looked_at_ms = now_ms
        if late_ms > _LATE_MS:
            self._detector.stood_still(late_ms, now_ms)
        role_status = self._role_status()
        if not role_status.leads:
            self._interrupted = True
            return None
        if role_status.term != self._term or self._interrupted:
            self.since_ms = now_ms
            self._number += 1
        if role_status.term != self._term:
            self._detector.start(now_ms)
        elif self._interrupted:
            self._detector.resume(now_ms)
        self._term, self._interrupted = role_status.term, False
        return self._number
