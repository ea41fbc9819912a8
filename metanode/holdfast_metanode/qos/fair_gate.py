"""Start-time fair queueing with a bounded depth, SFQ(D) (Jin, Chase and Kaur, 2004)."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from operator import attrgetter

_TAG = attrgetter("tag")
_CONTENDED_MS = 1000
"""The gate uses its normal depth for this long after two tenants were active together."""
_DEPTH_FACTOR_ALONE = 8
"""A lone tenant gets a deeper queue: it delays nobody, and Raft's batches become larger."""


@dataclass(slots=True, eq=False)
class Entry:
    """One call at the gate."""

    tenant: int
    weight: int
    cost: int
    arrived_ms: int


@dataclass(slots=True)
class _Flow:
    tag: float
    waiting: deque[Entry] = field(default_factory=deque)


class FairGate:
    """Starts calls in fair order, while the total cost of the running calls is below `depth`.

    It does no I/O: the caller passes the time, and starts the entries that `take_due` returns.
    """

    def __init__(self, depth: int) -> None:
        self._depth = depth
        self._in_service = 0
        self._virtual_time = 0.0
        self._flows: dict[int, _Flow] = {}
        self._backlogged: dict[int, _Flow] = {}
        self._last_arrival = (0, -_CONTENDED_MS)
        self._contended_until_ms = 0

    @property
    def has_backlog(self) -> bool:
        return bool(self._backlogged)

    def backlog(self, tenant: int, now_ms: int) -> tuple[int, int]:
        """Returns how many of a tenant's calls wait, and the first one's wait in milliseconds."""
        flow = self._backlogged.get(tenant)
        return (0, 0) if flow is None else (len(flow.waiting), now_ms - flow.waiting[0].arrived_ms)

    def add(self, entry: Entry) -> None:
        last_tenant, last_ms = self._last_arrival
        if last_tenant != entry.tenant and entry.arrived_ms - last_ms < _CONTENDED_MS:
            self._contended_until_ms = entry.arrived_ms + _CONTENDED_MS
        self._last_arrival = (entry.tenant, entry.arrived_ms)
        flow = self._flows.get(entry.tenant) or _Flow(self._virtual_time)
        flow.tag = max(flow.tag, self._virtual_time)
        flow.waiting.append(entry)
        self._flows[entry.tenant] = self._backlogged[entry.tenant] = flow

    def take_due(self, now_ms: int) -> list[Entry]:
        """Returns the calls that start now. Each must be passed to `remove` when it ends."""
        due = []
        factor = 1 if now_ms < self._contended_until_ms else _DEPTH_FACTOR_ALONE
        while self._backlogged and self._in_service < self._depth * factor:
            flow = min(self._backlogged.values(), key=_TAG)
            entry = flow.waiting.popleft()
            if not flow.waiting:
                del self._backlogged[entry.tenant]
            self._virtual_time = flow.tag
            flow.tag += entry.cost / entry.weight
            self._in_service += entry.cost
            due.append(entry)
        return due

    def remove(self, entry: Entry) -> None:
        """Ends a call, whether it has started or not."""
        flow = self._backlogged.get(entry.tenant)
        if flow is not None and entry in flow.waiting:
            flow.waiting.remove(entry)
            if not flow.waiting:
                del self._backlogged[entry.tenant]
            return
        self._in_service -= entry.cost
        if not self._in_service and not self._backlogged:
            self._flows.clear()  # After an idle moment, all tenants start as equals.
            self._virtual_time = 0.0
