"""Finds the nodes that are much slower than the others."""

from __future__ import annotations

import statistics
from collections.abc import Mapping

from holdfast_cli.output.console import human_bytes

_COMPARED = {
    "put_bytes_per_s": "put throughput",
    "get_bytes_per_s": "get throughput",
    "get_p50_ms": "get latency",
    "durable_put_p50_ms": "durable put latency",
}
_NOISE_MS = 0.25
"""A smaller difference in latency can come from scheduling alone."""


def format_value(metric: str, value: float | None) -> str:
    """Formats a throughput or a latency with its unit."""
    if value is None:
        return "-"
    return f"{value:.2f} ms" if metric.endswith("_ms") else f"{human_bytes(value)}/s"


def find_outliers(
    summaries: Mapping[int, Mapping[str, float | None]], factor: float
) -> dict[int, list[str]]:
    """Returns, by node, each way in which it is `factor` times worse than the others' median."""
    outliers: dict[int, list[str]] = {}
    for metric, label in _COMPARED.items():
        values = {node: it for node, found in summaries.items() if (it := found[metric])}
        for node, value in values.items() if len(values) > 1 else ():
            typical = statistics.median(it for other, it in values.items() if other != node)
            is_slow = (
                value > max(factor * typical, typical + _NOISE_MS)
                if metric.endswith("_ms")
                else value < typical / factor
            )
            if is_slow:
                shown, usual = format_value(metric, value), format_value(metric, typical)
                outliers.setdefault(node, []).append(f"{label} {shown} (others: {usual})")
    return outliers
