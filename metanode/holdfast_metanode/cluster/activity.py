"""Adds up the traffic that data nodes report, and keeps a short history in the leader's memory."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import zip_longest

from holdfast_proto import activity_pb2 as pb
from holdfast_proto import meta_pb2 as meta

STEP_S = 5
_POINTS_MAX = 15 * 60 // STEP_S
_RATES = tuple(field.name for field in pb.Rates.DESCRIPTOR.fields)


def summarize(reports: Collection[pb.Traffic], hit_rate: float | None = None) -> pb.Activity:
    """Returns the sum of the rates, and the percentiles of all their requests together."""
    rates = {name: sum(getattr(each.rates, name) for each in reports) for name in _RATES}
    reads = _merged(each.read_latency for each in reports)
    writes = _merged(each.write_latency for each in reports)
    return pb.Activity(
        rates=pb.Rates(**rates),
        read_p50_s=_percentile_s(reads, 0.5),
        read_p99_s=_percentile_s(reads, 0.99),
        write_p50_s=_percentile_s(writes, 0.5),
        write_p99_s=_percentile_s(writes, 0.99),
        hit_rate=hit_rate,
    )


def by_tenant(loads: Iterable[meta.NodeLoad]) -> dict[int, list[pb.Traffic]]:
    """Returns the reports about each tenant that is not idle, by its number."""
    reports = defaultdict(list)
    for load in loads:
        for traffic in load.tenant_traffic:
            reports[traffic.tenant_number].append(traffic)
    return dict(reports)


def _merged(histograms: Iterable[Sequence[float]]) -> list[float]:
    return [sum(counts) for counts in zip_longest(*histograms, fillvalue=0.0)]


def _percentile_s(histogram: Sequence[float], share: float) -> float:
    """Interpolates within a bucket, as Prometheus' `histogram_quantile` does."""
    rank = share * sum(histogram)
    for bucket, count in enumerate(histogram):
        if count and rank <= count:
            return 2.0**bucket * (1 + rank / count) / 1e6
        rank -= count
    return 0.0


class ActivityHistory:
    """The last 15 minutes of the cluster and of each tenant."""

    def __init__(self) -> None:
        self._points: deque[tuple[int, dict[int | None, bytes]]] = deque(maxlen=_POINTS_MAX)
        """Unix time in ms, and the serialized activity by tenant number; None is the cluster."""

    def append(self, unix_ms: int, activities: Mapping[int | None, pb.Activity]) -> None:
        """Adds one point. A tenant that is left out was idle."""
        serialized = {owner: each.SerializeToString() for owner, each in activities.items()}
        self._points.append((unix_ms, serialized))

    def clear(self) -> None:
        self._points.clear()

    def after(self, unix_ms: int, tenant_number: int | None) -> list[pb.Activity]:
        """Returns the points after a time, oldest first."""
        found = []
        for time_ms, activities in self._points:
            if time_ms > unix_ms:
                found.append(pb.Activity.FromString(activities.get(tenant_number, b"")))
                found[-1].time_ms = time_ms
        return found
