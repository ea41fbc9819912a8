"""The leader's KV cache metrics, for the tenants and spaces that also have usage metrics."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from holdfast_kvstore.runtime.metrics import Metric
from holdfast_metanode.services.cache_reports import CacheReports
from holdfast_metanode.state.view import StateView

_SCALES = (0.25, 0.5, 1, 2, 4)
METRICS = (
    Metric(
        "tenant_cache_size_bytes",
        "gauge",
        "Today's size of the tenant's KV cache: its quota, or what it holds plus free capacity",
        ("tenant",),
    ),
    Metric(
        "tenant_cache_hit_ratio",
        "gauge",
        "The hit rate: the share of the prompts' blocks that were usable, in about the last hour",
        ("tenant",),
    ),
    Metric(
        "tenant_cache_estimated_hit_ratio",
        "gauge",
        "The estimate of that ratio at 0.25, 0.5, 1, 2 and 4 times today's size",
        ("tenant", "scale"),
    ),
    Metric(
        "tenant_cache_served_bytes",
        "gauge",
        "Bytes served from `memory` or `flash` in about the last hour",
        ("tenant", "tier"),
    ),
    Metric(
        "tenant_cache_eviction_age_seconds",
        "gauge",
        "Median time from the last use of a block until its eviction",
        ("tenant",),
    ),
    Metric(
        "space_cache_hit_ratio",
        "gauge",
        "The hit rate of one space",
        ("tenant", "space"),
    ),
)


def cache_values(
    view: StateView,
    reports: CacheReports,
    tenants: Collection[tuple[str]],
    spaces: Collection[tuple[str, str]],
) -> dict[str, Any]:
    """Returns the values of `METRICS`, omitting tenants and spaces without recent traffic."""
    values: dict[str, Any] = {metric.name: {} for metric in METRICS}
    for (name,) in tenants:
        report = reports.of(view, view.tenant(name))
        if not report.traffic.ListFields():
            continue
        values["tenant_cache_size_bytes"][name,] = report.size_bytes
        if report.traffic.HasField("hit_rate"):
            values["tenant_cache_hit_ratio"][name,] = report.traffic.hit_rate
        values["tenant_cache_served_bytes"][name, "memory"] = report.traffic.memory_bytes
        values["tenant_cache_served_bytes"][name, "flash"] = report.traffic.flash_bytes
        if report.eviction_ages:
            values["tenant_cache_eviction_age_seconds"][name,] = report.eviction_age_median_s
        for point in (it for it in report.curve if it.scale in _SCALES):
            values["tenant_cache_estimated_hit_ratio"][name, f"{point.scale:g}"] = point.hit_rate
        for space, traffic in report.spaces.items():
            if (name, space) in spaces and traffic.HasField("hit_rate"):
                values["space_cache_hit_ratio"][name, space] = traffic.hit_rate
    return values
