"""Shares the event loop's time among the tenants' reads, each of which runs without a break."""

from __future__ import annotations

import asyncio
from collections import deque

from holdfast_kvstore.errors import Busy
from holdfast_kvstore.reasons import Reason

_SLICE_S = 0.002
"""How long reads may run back to back before the loop serves its sockets and Raft."""
_PAUSE_S = 0.001
"""The pause after a read that took longer than `_SLICE_S`. A write needs several iterations of the
event loop, and this pause gives it time for them."""
_WAITING_MAX = 20_000
"""The most waiting reads of one tenant. One change can wake this many readers at once."""


class ReadGate:
    """Start-time fair queueing, in which a read is charged afterwards for the time that it took.

    A read calls `enter`, awaits the future if it gets one, runs, and calls `leave`.
    """

    def __init__(self) -> None:
        self._waiting: dict[int, deque[asyncio.Future[None]]] = {}
        self._tags: dict[int, float] = {}
        self._virtual_time = 0.0
        self._spent_s = 0.0
        self._is_taken = False

    def enter(self, tenant: int) -> asyncio.Future[None] | None:
        """Returns a future to await before the read, or None if it may run now. Raises Busy."""
        if not self._is_taken:
            self._is_taken = True
            return None
        waiting = self._waiting.setdefault(tenant, deque())
        if len(waiting) >= _WAITING_MAX:
            raise overloaded()
        self._tags[tenant] = max(self._tags.get(tenant, 0.0), self._virtual_time)
        waiting.append(turn := asyncio.get_running_loop().create_future())
        return turn

    def leave(self, tenant: int, weight: int, spent_s: float) -> None:
        self._spent_s += spent_s
        if not self._tags and self._spent_s < _SLICE_S:  # Nobody has had to wait.
            self._is_taken = False
            return
        self._tags[tenant] = self._tags.get(tenant, self._virtual_time) + spent_s / weight
        if self._spent_s < _SLICE_S:
            self._pass_on()
            return
        self._spent_s, loop = 0.0, asyncio.get_running_loop()
        if spent_s < _SLICE_S:
            loop.call_soon(self._pass_on)
        else:
            loop.call_later(_PAUSE_S, self._pass_on)

    def _pass_on(self) -> None:
        while self._waiting:
            tenant = min(self._waiting, key=self._tags.__getitem__)
            turn = self._waiting[tenant].popleft()
            if not self._waiting[tenant]:
                del self._waiting[tenant]
            if not turn.done():
                self._virtual_time = self._tags[tenant]
                turn.set_result(None)
                return
        self._tags.clear()  # After an idle moment, all tenants start as equals.
        self._virtual_time, self._is_taken = 0.0, False


def overloaded() -> Busy:
    """Returns the error for a call that cannot get its turn in time."""
    return Busy(
        "the metadata node is overloaded, and the tenant has used its share: retry later",
        reason=Reason.THROTTLED,
    )
