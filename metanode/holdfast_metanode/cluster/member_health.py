"""Judges which voters are sick, by comparing their vitals. It does no I/O and reads no clock."""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass
from statistics import median_low

from holdfast_proto.members_pb2 import Vitals

_PAUSED_SHARE_MIN, _SLOW_SYNC_S_MIN, _HUNG_SYNC_S_MIN = 0.3, 0.1, 5.0
_FACTOR = 4
"""A figure is suspect once it exceeds both its minimum and this multiple of the other voters'."""
_PERSISTENCE_MS = 10_000
_FRESH_MS = 5_000
_STEP_MS_MAX = 3_000
"""Time in which the judge itself stood still is no evidence."""
_PAUSE_MS_MIN, _PAUSE_MS_MAX = 15_000, 600_000


@dataclass(slots=True)
class _Suspicion:
    cause: str = ""
    score_ms: int = 0
    """Rises while the voter is suspect, and falls otherwise. It is forgotten at 0."""
    is_sick: bool = False


class MemberHealth:
    """One member's verdict on all voters, itself included. Every member keeps one, so that a sick
    follower knows to turn clients away, and a new leader need not start from nothing."""

    def __init__(self) -> None:
        self._heard: dict[int, tuple[Vitals | None, int]] = {}
        self._timed_out_at_ms: dict[int, int] = {}
        self._suspicions: dict[int, _Suspicion] = {}
        self._judged_at_ms = self._pause_ms = 0
        self._hands_over_from_ms = -math.inf
        self.sick: dict[int, str] = {}
        """By member id, the cause: `paused`, `unresponsive`, `disk_slow`, `_hung` or `_full`."""
        self.healthy: set[int] = set()
        """The voters that report vitals, and are under no suspicion."""
        self.full: set[int] = set()
        """The voters that report a full disk, out of `voter_count`."""
        self.voter_count = 0

    def hear(self, member_id: int, vitals: Vitals | None, now_ms: int) -> None:
        """Notes a report. That of an older release has no vitals."""
        self._heard[member_id] = vitals, now_ms

    def note_timeout(self, member_id: int, now_ms: int) -> None:
        self._timed_out_at_ms[member_id] = now_ms

    def judge(self, voters: Collection[int], now_ms: int) -> None:
        """Updates `sick` and `healthy`. Call it about once a second."""
        step_ms, self._judged_at_ms = min(now_ms - self._judged_at_ms, _STEP_MS_MAX), now_ms
        since_ms, before = now_ms - _FRESH_MS, self._suspicions
        heard = {it: vitals for it, (vitals, at_ms) in self._heard.items() if at_ms > since_ms}
        known = {it: vitals for it in voters if (vitals := heard.get(it)) is not None}
        self.full = {it for it, vitals in known.items() if vitals.is_disk_full}
        self._suspicions, self.voter_count = {}, len(voters)
        for voter in voters:
            is_silent = voter not in heard and self._timed_out_at_ms.get(voter, since_ms) > since_ms
            cause = "unresponsive" if is_silent else _cause_of(voter, known)
            found = before.get(voter, _Suspicion())
            found.score_ms = min(found.score_ms + (step_ms if cause else -step_ms), _PERSISTENCE_MS)
            if voter in self.full:  # This needs no comparison, and does not pass by itself.
                cause, found.score_ms = "disk_full", _PERSISTENCE_MS
            found.cause = cause or found.cause
            found.is_sick |= found.score_ms == _PERSISTENCE_MS
            if found.score_ms > 0:
                self._suspicions[voter] = found
        self.sick = {voter: it.cause for voter, it in self._suspicions.items() if it.is_sick}
        self.healthy = known.keys() - self._suspicions.keys()

    def begin_handover(self, now_ms: int) -> bool:
        """Returns whether this member may hand its leadership over now, and if so counts that.

        The pause until the next handover doubles each time, in case the sickness comes with the
        leadership itself. It starts from its minimum again after a long calm.
        """
        if now_ms < self._hands_over_from_ms:
            return False
        was_calm = now_ms - self._hands_over_from_ms > _PAUSE_MS_MAX
        self._pause_ms = _PAUSE_MS_MIN if was_calm else min(2 * self._pause_ms, _PAUSE_MS_MAX)
        self._hands_over_from_ms = now_ms + self._pause_ms
        return True


def _cause_of(voter: int, known: dict[int, Vitals]) -> str:
    others = [vitals for it, vitals in known.items() if it != voter]
    if voter not in known or not others:
        return ""
    own = known[voter]
    usual_share = median_low(it.paused_share for it in others)
    if own.paused_share > max(_PAUSED_SHARE_MIN, _FACTOR * usual_share):
        return "paused"
    if own.sync_s > max(_SLOW_SYNC_S_MIN, _FACTOR * median_low(it.sync_s for it in others)):
        return "disk_hung" if own.sync_s > _HUNG_SYNC_S_MIN else "disk_slow"
    return ""
