"""Admits tenants' calls on the event loop: first by their limits, then by their fair shares."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import cast

from holdfast_kvstore.errors import Busy
from holdfast_kvstore.qos.shares import DemandTable, demand_of, share_of
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.clock import Clock
from holdfast_metanode.qos.fair_gate import Entry, FairGate
from holdfast_metanode.qos.read_gate import ReadGate, overloaded
from holdfast_proto import meta_pb2 as pb

_BURST_S = 0.25
EXCHANGE_INTERVAL_S = 0.5
"""How often members report their demand to the leader."""
_CALL_COST = 8
"""A call costs about as much as this many operations of a batch."""
_WAITING_CALLS_MAX = 1024
"""The most calls of one tenant in each of two queues: for its rate limit and its fair share."""
_RECHECK_S = 0.1
_IDLE_MS = 60_000
"""A limit that has had no demand for this long is forgotten."""
_Start = Callable[[], None]


@dataclass(slots=True, eq=False)
class Turn(Entry):
    """A call at the fair gate, with the function that starts it."""

    start: _Start


class OperationLimit:
    """This member's share of one tenant's limit on metadata operations.

    It is a token bucket whose balance can go negative. A call starts once there were enough tokens
    for all earlier calls. So a batch that exceeds the burst size passes, and delays later calls.
    """

    def __init__(self, limit: int, members: int, now_ms: int) -> None:
        self.limit = limit
        """The cluster-wide limit per second."""
        self._rate = share_of(limit, pb.Demand(), pb.Demand(), members)
        self._earned = self._rate * _BURST_S
        self._spent = 0
        self._refilled_ms = self._measured_ms = now_ms
        self._requested = 0
        self._was_throttled = False

    def reserve(self, operations: int, wait_s_max: float, now_ms: int) -> int | None:
        """Takes tokens for a call, and returns its queue position for `wait_s`. Returns None, and
        takes none, if the call would wait longer than `wait_s_max`."""
        position = self._spent
        wait_s = self.wait_s(position, now_ms)
        self._requested += operations
        self._was_throttled |= wait_s > 0
        if wait_s > wait_s_max:
            return None
        self._spent += operations
        return position

    def take(self, operations: int, now_ms: int) -> bool:
        """Takes tokens for `operations` if enough are available now, and returns whether it did."""
        self._refill(now_ms)
        if is_covered := self._spent + operations <= self._earned:
            self._spent += operations
            self._requested += operations
        return is_covered

    def wait_s(self, position: int, now_ms: int) -> float:
        """Returns how long a call still has to wait, at the present share."""
        self._refill(now_ms)
        return max(0.0, position - self._earned) / self._rate

    def refund(self, operations: int) -> None:
        self._earned += operations

    def take_demand(self, now_ms: int) -> pb.Demand:
        """Returns the demand since the last call."""
        self._refill(now_ms)
        rate = self._requested * 1000 / max(100, now_ms - self._measured_ms)
        debt = max(0.0, self._spent - self._earned)
        demand = demand_of(self.limit, rate, debt, was_throttled=self._was_throttled)
        self._requested, self._was_throttled, self._measured_ms = 0, False, now_ms
        return demand

    def set_share(self, own: pb.Demand, total: pb.Demand, members: int, now_ms: int) -> None:
        """Recomputes this member's share of the limit, which applies to waiting calls too."""
        self._refill(now_ms)
        self._rate = share_of(self.limit, own, total, members)

    def _refill(self, now_ms: int) -> None:
        earned = self._earned + self._rate * (now_ms - self._refilled_ms) / 1000
        self._earned = min(earned, self._spent + self._rate * _BURST_S)
        self._refilled_ms = now_ms


class OperationScheduler:
    """Applies tenants' rate limits and fair shares to calls. It is used on one event loop.

    Args:
        clock: The member's clock.
        depth: The operations in service beyond which calls wait, while tenants compete.
    """

    def __init__(self, clock: Clock, depth: int) -> None:
        self._clock = clock
        self._gate = FairGate(depth)
        self._limits: dict[int, OperationLimit] = {}
        self._used_ms: dict[int, int] = {}
        self._throttled_calls: dict[int, int] = {}
        self.reads = ReadGate()
        self.members = 1
        """The number of members that share each limit."""
        self.demands = DemandTable(round(4000 * EXCHANGE_INTERVAL_S))
        """The demand summed over all members, which only the leader maintains."""

    def take_at_once(self, tenant: int, limit: int, operations: int) -> bool:
        """Takes operations if no wait is needed. After False, call `take_operations`."""
        bucket = self._limits.get(tenant)
        if bucket is None or bucket.limit != limit:
            return False
        self._used_ms[tenant] = now_ms = self._clock.monotonic_ms()
        return bucket.take(operations, now_ms)

    async def take_operations(
        self, tenant: int, limit: int, operations: int, wait_s_max: float
    ) -> None:
        """Waits until the tenant's limit allows the operations. Raises Busy."""
        now_ms = self._clock.monotonic_ms()
        bucket = self._limits.get(tenant)
        if bucket is None or bucket.limit != limit:
            bucket = self._limits[tenant] = OperationLimit(limit, self.members, now_ms)
        self._used_ms[tenant] = now_ms
        waiting = self._throttled_calls.get(tenant, 0)
        has_room = waiting < _WAITING_CALLS_MAX
        position = bucket.reserve(operations, wait_s_max if has_room else 0, now_ms)
        if position is None:
            raise _over_limit(limit)
        self._throttled_calls[tenant] = waiting + 1
        try:
            await self._wait(bucket, position, now_ms + 1000 * wait_s_max)
        except BaseException:
            bucket.refund(operations)
            raise
        finally:
            self._throttled_calls[tenant] -= 1

    async def _wait(self, bucket: OperationLimit, position: int, latest_ms: float) -> None:
        while wait_s := bucket.wait_s(position, now_ms := self._clock.monotonic_ms()):
            if now_ms > latest_ms:
                raise _over_limit(bucket.limit)
            await asyncio.sleep(min(wait_s + 0.001, _RECHECK_S))

    def charge(self, tenant: int, operations: int) -> None:
        """Charges extra operations that a call has run without tokens. This delays later calls."""
        if (bucket := self._limits.get(tenant)) is not None:
            bucket.reserve(operations, math.inf, self._clock.monotonic_ms())

    def refund(self, tenant: int, operations: int) -> None:
        if (bucket := self._limits.get(tenant)) is not None:
            bucket.refund(operations)

    def enter(
        self, tenant: int, weight: int, operations: int, wait_s_max: float, start: _Start
    ) -> Turn:
        """Queues a call, and calls `start`, perhaps at once, when the tenant's fair share allows.

        `leave` must follow, whether the call has started or not. Raises Busy.
        """
        now_ms, gate = self._clock.monotonic_ms(), self._gate
        calls, waited_ms = gate.backlog(tenant, now_ms)
        if calls >= _WAITING_CALLS_MAX or (calls and waited_ms > 500 * wait_s_max):
            raise overloaded()
        gate.add(turn := Turn(tenant, weight, _CALL_COST + operations, now_ms, start))
        self._start_due(now_ms)
        return turn

    def leave(self, turn: Turn) -> None:
        self._gate.remove(turn)
        if self._gate.has_backlog:
            self._start_due(self._clock.monotonic_ms())

    def _start_due(self, now_ms: int) -> None:
        for turn in cast("list[Turn]", self._gate.take_due(now_ms)):
            turn.start()

    @asynccontextmanager
    async def turn(
        self, tenant: int, weight: int, operations: int, wait_s_max: float
    ) -> AsyncIterator[None]:
        """A context that runs within the tenant's fair share. Raises Busy."""
        started = asyncio.Event()
        turn = self.enter(tenant, weight, operations, wait_s_max, started.set)
        try:
            if not started.is_set():
                try:
                    await asyncio.wait_for(started.wait(), wait_s_max)
                except TimeoutError:
                    raise overloaded() from None
            yield
        finally:
            self.leave(turn)

    def take_demands(self) -> list[pb.TenantDemand]:
        """Returns the demand since the last call, of each limited tenant that was seen lately."""
        now_ms = self._clock.monotonic_ms()
        for tenant, used_ms in list(self._used_ms.items()):
            if now_ms - used_ms > _IDLE_MS and not self._throttled_calls.get(tenant):
                del self._limits[tenant], self._used_ms[tenant]
                self._throttled_calls.pop(tenant, None)
        return [
            pb.TenantDemand(tenant_number=tenant, ops=bucket.take_demand(now_ms))
            for tenant, bucket in self._limits.items()
        ]

    def apply_totals(self, demands: list[pb.TenantDemand], totals: pb.DemandTotals) -> None:
        """Updates this member's shares from the leader's response to a report of `demands`."""
        sums = {it.tenant_number: it.ops for it in totals.tenants}
        for own in demands:
            if (bucket := self._limits.get(own.tenant_number)) is not None:
                total = sums.get(own.tenant_number, pb.Demand())
                bucket.set_share(own.ops, total, totals.nodes, self._clock.monotonic_ms())


def _over_limit(limit: int) -> Busy:
    return Busy(
        f"the tenant has reached its limit of {limit} metadata operations per second: retry later",
        reason=Reason.THROTTLED,
    )
