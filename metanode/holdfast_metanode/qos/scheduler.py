"""Admits tenants' calls on the event loop: first by their limits, then by their fair shares."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from holdfast_kvstore.errors import Busy
from holdfast_kvstore.qos.shares import DemandTable
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.clock import Clock
from holdfast_metanode.qos.fair_gate import Entry, FairGate
from holdfast_metanode.qos.operation_limit import OperationLimit
from holdfast_metanode.qos.read_gate import ReadGate, overloaded
from holdfast_proto import meta_pb2 as pb

EXCHANGE_INTERVAL_S = 0.5
"""How often members report their demand to the leader."""
_CALL_COST = 8
"""A call costs about as much as this many operations of a batch."""
_WAITING_CALLS_MAX = 1024
"""Of one tenant, for its limit and for its share each."""
_RECHECK_S = 0.1
_IDLE_MS = 60_000
"""A limit that has had no demand for this long is forgotten."""


class OperationScheduler:
    """Used on one event loop.

    Args:
        clock: The member's clock.
        depth: The operations in service beyond which calls wait, while tenants compete.
    """

    def __init__(self, clock: Clock, depth: int) -> None:
        self._clock = clock
        self._gate = FairGate(depth)
        self._turns: dict[Entry, asyncio.Event] = {}
        self._limits: dict[int, OperationLimit] = {}
        self._used_ms: dict[int, int] = {}
        self._throttled_calls: dict[int, int] = {}
        self.reads = ReadGate()
        self.members = 1
        """The number of members that share each limit."""
        self.demands = DemandTable(round(4000 * EXCHANGE_INTERVAL_S))
        """The sums over all members, while this one leads."""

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
        """Counts work that turned out to be more than was taken. It delays the next calls."""
        if (bucket := self._limits.get(tenant)) is not None:
            bucket.reserve(operations, math.inf, self._clock.monotonic_ms())

    def refund(self, tenant: int, operations: int) -> None:
        """Gives back operations that were taken and not run."""
        if (bucket := self._limits.get(tenant)) is not None:
            bucket.refund(operations)

    @asynccontextmanager
    async def turn(
        self, tenant: int, weight: int, operations: int, wait_s_max: float
    ) -> AsyncIterator[None]:
        """Runs its body within the tenant's fair share of this member. Raises Busy."""
        now_ms = self._clock.monotonic_ms()
        calls, waited_ms = self._gate.backlog(tenant, now_ms)
        if calls >= _WAITING_CALLS_MAX or (calls and waited_ms > 500 * wait_s_max):
            raise overloaded()
        entry = Entry(tenant, weight, _CALL_COST + operations, now_ms)
        started = self._turns[entry] = asyncio.Event()
        self._gate.add(entry)
        try:
            self._start_due()
            if not started.is_set():
                try:
                    await asyncio.wait_for(started.wait(), wait_s_max)
                except TimeoutError:
                    raise overloaded() from None
            yield
        finally:
            del self._turns[entry]
            self._gate.remove(entry)
            self._start_due()

    def _start_due(self) -> None:
        for entry in self._gate.take_due(self._clock.monotonic_ms()):
            self._turns[entry].set()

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
        """Takes the leader's response to a report of `demands`."""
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
