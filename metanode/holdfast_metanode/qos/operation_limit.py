"""This member's share of one tenant's limit on metadata operations."""

from __future__ import annotations

from holdfast_kvstore.qos.shares import demand_of, share_of
from holdfast_proto import meta_pb2 as pb

_BURST_S = 0.25


class OperationLimit:
    """A token bucket that may go into debt: a call starts once the calls before it are paid for.

    A batch that is larger than the burst therefore passes, and delays the calls after it.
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
        """Returns a call's position for `wait_s`, or None if it would wait too long."""
        position = self._spent
        wait_s = self.wait_s(position, now_ms)
        self._requested += operations
        self._was_throttled |= wait_s > 0
        if wait_s > wait_s_max:
            return None
        self._spent += operations
        return position

    def take(self, operations: int, now_ms: int) -> bool:
        """Takes operations if they need not wait, and leave no debt."""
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
        """Gives back operations that were reserved and not run."""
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
        """Takes this member's share of the limit. It also applies to the calls that wait."""
        self._refill(now_ms)
        self._rate = share_of(self.limit, own, total, members)

    def _refill(self, now_ms: int) -> None:
        earned = self._earned + self._rate * (now_ms - self._refilled_ms) / 1000
        self._earned = min(earned, self._spent + self._rate * _BURST_S)
        self._refilled_ms = now_ms
