"""The leader's lease, under which it serves reads without asking its followers.

A member that accepts a heartbeat promises not to vote for another leader for a fixed time. Once a
majority has answered a heartbeat, no other leader can exist for that time, counted from when the
heartbeat was sent.

The lease assumes that no member's monotonic clock runs more than a third faster than the leader's.
The leader's clock must keep running while its process is paused or its machine is suspended. The
time of day plays no part. All members must have the same election timeout.
"""

from __future__ import annotations

import struct

from holdfast_native import RaftMessage

_TICKS_AT_ONCE = 3
"""The most ticks that a member can count right after a heartbeat: two overdue and one due."""
_CONTEXT = struct.Struct(">Qq")
_TRANSFER = b"CampaignTransfer"
"""The marker in a vote request that comes from the target of a leadership transfer."""


class LeaderLease:
    """One member's promise as a follower, and its lease as a leader. Times are monotonic."""

    def __init__(self, election_ticks: int, tick_ms: int) -> None:
        self._promise_ms = max(0, election_ticks - _TICKS_AT_ONCE) * tick_ms
        self._duration_ms = self._promise_ms * 3 // 4
        self._promised_until_ms = 0
        self._term = self._until_ms = 0
        self._asked_ms: int | None = None
        self._void_until_ms = -1
        self._forfeited_term = 0

    # ------------------------------------------------------------------------ as a follower

    def promise(self, now_ms: int) -> None:
        """Promises not to vote for a while. It is called for each heartbeat, and at a restart."""
        self._promised_until_ms = now_ms + self._promise_ms

    def forbids(self, message: RaftMessage, now_ms: int) -> bool:
        """Returns whether `message` asks for a vote that the promise rules out."""
        is_request = message.kind in ("vote", "pre_vote")
        return is_request and now_ms < self._promised_until_ms and _TRANSFER not in message.data

    # ------------------------------------------------------------------------ as the leader

    def holds(self, term: int, now_ms: int) -> bool:
        """Returns whether the lease of `term` is valid, so that no later leader can exist yet."""
        return term == self._term != self._forfeited_term and now_ms < self._until_ms

    def renewal(self, term: int, now_ms: int) -> bytes | None:
        """Returns the context for a read index request that renews the lease, if one is due."""
        is_recent = self._asked_ms is not None and now_ms - self._asked_ms < self._duration_ms // 2
        if is_recent or not self._duration_ms or term == self._forfeited_term:
            return None
        self._asked_ms = now_ms
        return _CONTEXT.pack(term, now_ms)

    def renew(self, context: bytes) -> bool:
        """Extends the lease after a majority has confirmed the read index request with `context`.
        Returns False if that context did not come from `renewal`."""
        if len(context) != _CONTEXT.size:
            return False
        term, asked_ms = _CONTEXT.unpack(context)
        if asked_ms > self._void_until_ms:
            self._term, self._until_ms = term, asked_ms + self._duration_ms
        return True

    def void(self, now_ms: int) -> None:
        """Cancels the lease when the voters change. The members that promised not to vote may no
        longer be a majority."""
        self._until_ms, self._void_until_ms, self._asked_ms = 0, now_ms, None

    def forfeit(self, term: int) -> None:
        """Gives up the lease for the rest of `term`, after a leadership transfer has begun. A
        delayed transfer message could let its target win an election at any time."""
        self._forfeited_term = term
