"""Limits the bytes in flight from one site, and shares them among tenants and volumes."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from threading import Event, Lock
from time import monotonic

CALLS_MAX = 32
CALL_BYTES_MIN, CALL_BYTES_MAX = 4 << 10, 4 << 20
_FLOW_CALLS_MAX = 8
_CALLS_PER_WINDOW = 4
_BYTES_MIN, _BYTES_FIRST, _BYTES_MAX = 8 << 10, 64 << 10, 64 << 20
_QUEUE_S = 0.4
"""The queueing delay that transfers may cause on the link, which also delays all other calls."""
_GROWTH_MAX = 8
_PERIOD_S = 5.0
"""The period over which throughput is measured. An underused window shrinks after one or two."""
_RESERVE = 0.5
"""The fraction by which all flows may exceed the window, so a stalled flow blocks no other."""
CHECK_S = 0.5


@dataclass(eq=False, slots=True)
class Flow:
    """One round of replication, or one fetch for a client."""

    tenant: str
    check: Callable[[], None]
    """Is called while the flow waits, and raises to end it."""
    calls: int = 0
    granted_bytes: int = 0


@dataclass(eq=False, slots=True)
class Grant:
    """The right to make one call."""

    flow: Flow
    nbytes: int
    """The bytes that the flow asks for. Once the grant is given, the bytes that it may fetch."""
    is_sequential: bool
    given: Event = field(default_factory=Event)
    given_at_s: float = 0.0
    delivered_before: int = 0


class Window:
    """A delay-based congestion window. Its size is the link's rate x (RTT + `_QUEUE_S`).

    A call thus takes about a second on any link, and a connection reset loses little. Thread-safe.
    """

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self._lock = Lock()
        self._size_bytes = _BYTES_FIRST
        self._period_began_s, self._confirmed_bytes = clock(), 0
        self._round_trip_s = math.inf
        self._delivered_bytes = 0
        self._waiting: list[Grant] = []
        self._running: set[Grant] = set()
        self._turns: dict[str, tuple[float, int]] = {}
        """The time of each tenant's last grant, and the number of its grants."""

    def acquire(self, flow: Flow, wanted_bytes: int, *, is_sequential: bool = False) -> Grant:
        """Waits for the flow's turn, and returns a grant, which the caller must `release`.

        Args:
            flow: The flow that makes the call.
            wanted_bytes: The most that the call could ask for.
            is_sequential: The flow makes one call at a time, which may get all the free room.
        """
        grant = Grant(flow, wanted_bytes, is_sequential)
        with self._lock:
            self._expire_size()
            self._waiting.append(grant)
            self._dispatch()
        try:
            while not grant.given.wait(CHECK_S):
                flow.check()
        except BaseException:
            self.release(grant)
            raise
        return grant

    def release(self, grant: Grant) -> None:
        with self._lock:
            if grant.given.is_set():
                self._running.remove(grant)
                grant.flow.calls -= 1
            else:
                self._waiting.remove(grant)
            self._dispatch()

    def note_reply(self, grant: Grant, nbytes: int) -> None:
        """Adapts the window's size to what the link has delivered during a call."""
        with self._lock:
            took_s, size = max(self._clock() - grant.given_at_s, 1e-6), self._size_bytes
            self._delivered_bytes += nbytes
            # The smallest window causes no queueing, so a slow call then means that the RTT grew.
            if took_s < self._round_trip_s or nbytes <= size == _BYTES_MIN:
                self._round_trip_s = took_s
            growth = min((self._round_trip_s + _QUEUE_S) / took_s, _GROWTH_MAX)
            fitting = int((self._delivered_bytes - grant.delivered_before) * growth)
            self._confirmed_bytes = max(self._confirmed_bytes, fitting)
            size = max(size, fitting) if growth >= 1 else min(size, max(size // 4, fitting))
            self._size_bytes = min(max(size, _BYTES_MIN), _BYTES_MAX)

    def note_failure(self) -> None:
        """Shrinks the window after a failed call, because the link may have become slower."""
        with self._lock:
            self._size_bytes = min(max(self._size_bytes // 2, _BYTES_MIN), _BYTES_FIRST)

    def _expire_size(self) -> None:
        """Shrinks the window to fit the last period's throughput, as TCP's window validation
        does."""
        periods = (self._clock() - self._period_began_s) / _PERIOD_S
        if periods >= 1:
            confirmed = self._confirmed_bytes if periods < 2 or self._running else 0
            self._size_bytes = min(self._size_bytes, max(2 * confirmed, _BYTES_FIRST))
            self._period_began_s, self._confirmed_bytes = self._clock(), 0

    def _dispatch(self) -> None:
        while len(self._running) < CALLS_MAX:
            size = self._size_bytes
            free_bytes = size - sum(grant.nbytes for grant in self._running)
            is_shared = len({grant.flow for grant in self._running}) > 1
            calls_max = _FLOW_CALLS_MAX if free_bytes > 0 or is_shared else 1
            ready = [grant for grant in self._waiting if grant.flow.calls < calls_max]
            if not ready or free_bytes <= -_RESERVE * size:
                return
            grant = self._next_of(ready)
            share = max(size // _CALLS_PER_WINDOW, free_bytes * grant.is_sequential)
            share = min(max(share, CALL_BYTES_MIN), CALL_BYTES_MAX)
            grant.nbytes = min(grant.nbytes, share)
            grant.given_at_s, grant.delivered_before = self._clock(), self._delivered_bytes
            grant.flow.calls += 1
            grant.flow.granted_bytes += grant.nbytes
            self._waiting.remove(grant)
            self._running.add(grant)
            grant.given.set()

    def _next_of(self, ready: list[Grant]) -> Grant:
        """Picks the tenant with the fewest bytes in flight, and its flow with the fewest calls.

        Ties alternate between the flow that has waited longest and the one with the fewest bytes so
        far. A small round thus overtakes large initial copies, and no flow starves.
        """
        used = Counter[str]()
        for grant in self._running:
            used[grant.flow.tenant] += grant.nbytes
        turns = {it.flow.tenant: self._turns.get(it.flow.tenant, (0.0, 0)) for it in ready}
        tenant = min(turns, key=lambda name: (used[name], turns[name]))
        _, count = self._turns[tenant] = self._clock(), turns[tenant][1] + 1
        own = (grant for grant in ready if grant.flow.tenant == tenant)
        return min(own, key=lambda it: (it.flow.calls, count % 2 * it.flow.granted_bytes))
