"""Gives the native node each tenant's weight, and this node's share of the tenant's limits."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Mapping

from holdfast_datanode.native.interface import Scheduling
from holdfast_kvstore.qos import WEIGHT_DEFAULT
from holdfast_kvstore.qos.shares import demand_of, share_of
from holdfast_proto import meta_pb2 as pb

_DEFAULTS = (WEIGHT_DEFAULT, 0, 0)
_INTERVAL_S_MIN = 0.1
"""The shortest time over which demand is measured. A shorter sample would be mostly noise."""
_NO_DEMAND = pb.TenantDemand()


class TenantShares:
    """Computes the shares from the settings in views and the demand in heartbeats. Thread-safe.

    While no metadata node responds, the last shares stay in force.
    """

    def __init__(self, node: Scheduling, monotonic_s: Callable[[], float] = time.monotonic) -> None:
        self._node = node
        self._monotonic_s = monotonic_s
        self._lock = threading.Lock()
        self._settings: dict[int, pb.TenantQos] = {}
        """The QoS settings of the tenants whose settings differ from the defaults, or once did."""
        self._deleted: set[int] = set()
        self._applied: dict[int, tuple[int, int, int]] = {}
        self._measured: dict[int, pb.TenantDemand] = {}
        self._measured_at_s = monotonic_s()
        self._own: dict[int, pb.TenantDemand] = {}
        """This node's own part of the demand in `_totals`."""
        self._totals: dict[int, pb.TenantDemand] = {}
        self._nodes = 1

    def apply_view(
        self, tenants: Iterable[pb.TenantInfo], deleted: Iterable[int], nodes: int
    ) -> None:
        """Applies the tenants that have changed. `nodes` is the number of data nodes that serve."""
        settings = {tenant.number: tenant.qos for tenant in tenants}
        with self._lock:
            for number in deleted:
                self._deleted.add(number)
                self._settings.pop(number, None)
            changed = {
                number: pb.TenantQos(
                    weight=it.weight, max_bandwidth=it.max_bandwidth, max_ops=it.max_ops
                )
                for number, it in settings.items()
                if number in self._settings or it.weight > WEIGHT_DEFAULT or _is_limited(it)
            }
            self._settings |= changed
            affected, self._nodes = changed if nodes == self._nodes else self._settings, nodes
            self._apply(affected)

    def forget_deleted(self, known: Iterable[int]) -> None:
        """Drops the state of each tenant in `known`, the native node's list, that was deleted."""
        with self._lock:
            for number in self._deleted.intersection(known):
                self._applied.pop(number, None)
                self._node.forget_tenant(number)
            self._deleted.clear()

    def report(self) -> list[pb.TenantDemand]:
        """Returns the demand of the limited tenants since the last report."""
        with self._lock:
            now_s = self._monotonic_s()
            if (elapsed_s := now_s - self._measured_at_s) >= _INTERVAL_S_MIN:
                self._measured_at_s = now_s
                limited = (number for number, it in self._settings.items() if _is_limited(it))
                demands = (self._measure(number, elapsed_s) for number in limited)
                self._measured = {it.tenant_number: it for it in demands if _has_demand(it)}
            return list(self._measured.values())

    def apply_totals(self, totals: pb.DemandTotals) -> None:
        """Applies the cluster-wide demand with which the leader answered the last report."""
        with self._lock:
            self._own = self._measured
            self._totals = {it.tenant_number: it for it in totals.tenants}
            self._nodes = totals.nodes or self._nodes
            self._apply(self._settings)

    def _measure(self, tenant: int, elapsed_s: float) -> pb.TenantDemand:
        settings = self._settings[tenant]
        bandwidth, ops = (
            demand_of(limit, requested / elapsed_s, debt, was_throttled=was_throttled)
            for limit, (requested, debt, was_throttled) in zip(
                (settings.max_bandwidth, settings.max_ops),
                self._node.take_demand(tenant),
                strict=True,
            )
        )
        return pb.TenantDemand(tenant_number=tenant, bandwidth=bandwidth, ops=ops)

    def _apply(self, tenants: Mapping[int, pb.TenantQos]) -> None:
        for number, settings in tenants.items():
            own, total = self._own.get(number, _NO_DEMAND), self._totals.get(number, _NO_DEMAND)
            values = (
                settings.weight,
                share_of(settings.max_bandwidth, own.bandwidth, total.bandwidth, self._nodes),
                share_of(settings.max_ops, own.ops, total.ops, self._nodes),
            )
            if values != self._applied.get(number, _DEFAULTS):
                self._node.set_tenant_qos(number, *values)
                self._applied[number] = values


def _is_limited(settings: pb.TenantQos) -> bool:
    return bool(settings.max_bandwidth or settings.max_ops)


def _has_demand(demand: pb.TenantDemand) -> bool:
    return any(it.rate or it.growth for it in (demand.bandwidth, demand.ops))
