"""Divides a tenant's cluster-wide limits among the nodes that enforce them, by their demand.

Each node reports its demand to the metadata leader, which responds with the sums over all nodes.
The node then computes its own share. Data nodes and metadata nodes do so separately.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass

from holdfast_proto import meta_pb2 as pb

_RESERVE = 0.01
"""The share of a limit that is always divided evenly, so that an idle node can start serving."""
_GROWTH = 3
"""A throttled node asks for this multiple of its demand as extra room to grow. Its real demand is
unknown, because callers that wait for responses send no faster than they are served."""
_DEBT_S = 1.0
"""A backlog of requests counts as the rate that would clear it within this time."""


def demand_of(limit: int, rate: float, debt: float, *, was_throttled: bool) -> pb.Demand:
    """Returns a node's demand, from its request `rate` and its backlog, `debt`."""
    wanted = min(limit, round(rate + debt / _DEBT_S))
    growth = _GROWTH * max(wanted, 1) if was_throttled else 0
    return pb.Demand(rate=wanted, growth=min(limit, growth))


def share_of(limit: int, own: pb.Demand, total: pb.Demand, nodes: int) -> int:
    """Returns a node's share of `limit`, or 0 for no limit. All nodes' shares add up to it.

    The limit first covers the nodes' demand, and then the extra room that throttled nodes ask for.
    Either is scaled down in proportion if it does not fit. The rest is divided evenly.
    """
    if not limit:
        return 0
    share, left = 0.0, limit * (1 - _RESERVE)
    for own_part, all_parts in ((own.rate, total.rate), (own.growth, total.growth)):
        if all_parts:
            granted = min(left, all_parts)
            share += granted * min(1.0, own_part / all_parts)
            left -= granted
    return max(1, round(share + (left + limit * _RESERVE) / max(1, nodes)))


@dataclass(frozen=True, slots=True)
class _Report:
    at_ms: int
    values: dict[int, tuple[int, int, int, int]]


class DemandTable:
    """The leader's sums of the nodes' latest reports. A report counts for `life_ms`."""

    def __init__(self, life_ms: int) -> None:
        self._life_ms = life_ms
        self._reports: OrderedDict[int, _Report] = OrderedDict()
        self._sums: dict[int, list[int]] = {}

    def exchange(
        self, node: int, demands: Iterable[pb.TenantDemand], nodes: int, now_ms: int
    ) -> pb.DemandTotals:
        """Replaces a node's report, and returns the sums of all tenants that have any demand."""
        self._withdraw(node)
        while self._reports:
            oldest, report = next(iter(self._reports.items()))
            if now_ms - report.at_ms < self._life_ms:
                break
            self._withdraw(oldest)
        values = {
            it.tenant_number: (it.bandwidth.rate, it.bandwidth.growth, it.ops.rate, it.ops.growth)
            for it in demands
        }
        if values:
            self._reports[node] = _Report(now_ms, values)
            self._add(values, 1)
        totals = [
            pb.TenantDemand(
                tenant_number=tenant,
                bandwidth=pb.Demand(rate=sums[0], growth=sums[1]),
                ops=pb.Demand(rate=sums[2], growth=sums[3]),
            )
            for tenant, sums in self._sums.items()
        ]
        return pb.DemandTotals(tenants=totals, nodes=nodes)

    def _withdraw(self, node: int) -> None:
        if (report := self._reports.pop(node, None)) is not None:
            self._add(report.values, -1)

    def _add(self, values: dict[int, tuple[int, int, int, int]], sign: int) -> None:
        for tenant, parts in values.items():
            old = self._sums.pop(tenant, [0, 0, 0, 0])
            sums = [total + sign * part for total, part in zip(old, parts, strict=True)]
            if any(sums):
                self._sums[tenant] = sums
