"""Turns the native node's counters into the rates and the denials that heartbeats carry."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Mapping
from itertools import zip_longest
from typing import Any

from holdfast_proto import activity_pb2 as pb
from holdfast_proto import audit_pb2

WINDOW_S = 5.0
"""Rates are averages over about this long."""
TENANTS_REPORTED_MAX = 256
_RATES = tuple(field.name for field in pb.Rates.DESCRIPTOR.fields)
_Counters = Mapping[str, Any]
"""Counters under the field names of `Rates`, plus two latency histograms."""
Denial = tuple[int, bool, str, str, str, int]
"""(tenant number, whether the ticket was valid, address, kind of request, reason, count)."""


class TrafficMeter:
    """Computes traffic rates from samples of the counters over the last `WINDOW_S`."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, _Counters, Mapping[int, _Counters]]] = deque()

    def measure(
        self, stats: Mapping[str, Any], now_s: float
    ) -> tuple[pb.Traffic, list[pb.Traffic]]:
        node, tenants = node_counters(stats), stats.get("tenant_traffic", {})
        self._samples.append((now_s, node, tenants))
        while len(self._samples) > 1 and self._samples[1][0] <= now_s - WINDOW_S:
            self._samples.popleft()
        then_s, node_then, tenants_then = self._samples[0]
        if now_s <= then_s:
            return pb.Traffic(), []
        active = (
            _traffic(number, counters, tenants_then.get(number, {}), now_s - then_s)
            for number, counters in tenants.items()
            if counters != tenants_then.get(number)
        )
        busiest = heapq.nlargest(TENANTS_REPORTED_MAX, active, key=lambda it: it.rates.requests)
        return _traffic(0, node, node_then, now_s - then_s), busiest

    def client_share(self) -> float:
        """Returns the share of the time between the last two samples that clients' requests took,
        up to 1."""
        if len(self._samples) < 2:
            return 0.0
        (then_s, then, _), (now_s, now, _) = self._samples[-2], self._samples[-1]
        traffic = _traffic(0, now, then, max(now_s - then_s, 1e-3))
        buckets = (*enumerate(traffic.read_latency), *enumerate(traffic.write_latency))
        # A request counts with the middle of its bucket.
        return min(1.0, sum(per_s * 1.5 * (1 << log2_us) for log2_us, per_s in buckets) / 1e6)


def node_counters(stats: Mapping[str, Any]) -> _Counters:
    """Returns the sums of all tenants' counters, which leave out rebalancing and repair."""
    tenants = stats.get("tenant_traffic", {}).values()
    sums: dict[str, Any] = {name: sum(it.get(name, 0) for it in tenants) for name in _RATES}
    for name in ("read_latency_us_log2", "write_latency_us_log2"):
        buckets = zip_longest(*(it.get(name, ()) for it in tenants), fillvalue=0)
        sums[name] = [sum(counts) for counts in buckets]
    return sums


def _traffic(tenant_number: int, now: _Counters, then: _Counters, seconds: float) -> pb.Traffic:
    def latency(name: str) -> list[float]:
        pairs = zip_longest(now.get(name, ()), then.get(name, ()), fillvalue=0)
        buckets = [max(0, new - old) / seconds for new, old in pairs]
        while buckets and not buckets[-1]:
            buckets.pop()
        return buckets

    rates = {name: max(0, now.get(name, 0) - then.get(name, 0)) / seconds for name in _RATES}
    return pb.Traffic(
        tenant_number=tenant_number,
        rates=pb.Rates(**rates),
        read_latency=latency("read_latency_us_log2"),
        write_latency=latency("write_latency_us_log2"),
    )


class Denials:
    """Keeps one report of denied requests, for the audit log, until a heartbeat has delivered it.

    Meanwhile, the native node collects further denials for the next report.
    """

    def __init__(self, take: Callable[[], list[Denial]]) -> None:
        self._take = take
        self._denied = 0
        self._report: list[audit_pb2.Refusal] = []

    def report(self, stats: Mapping[str, Any]) -> list[audit_pb2.Refusal]:
        if not self._report and stats.get("access_denied", 0) != self._denied:
            self._denied = stats["access_denied"]
            self._report = [
                audit_pb2.Refusal(
                    tenant_number=tenant,
                    is_authenticated=is_authenticated,
                    protocol="block",
                    address=address or ("local" if kind else ""),
                    action=kind,
                    reason=reason or "too many different refusals to list",
                    count=count,
                )
                for tenant, is_authenticated, address, kind, reason, count in self._take()
            ]
        return self._report

    def delivered(self) -> None:
        self._report = []
