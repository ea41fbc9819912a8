"""The declaration of a Prometheus metric, shared by the daemons and gateways."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
)
from prometheus_client.metrics_core import Metric as Family


@dataclass(frozen=True, slots=True)
class Metric:
    """One metric of a daemon."""

    name: str
    """The name without the daemon's prefix. A counter is served with the suffix `_total`."""
    type: Literal["counter", "gauge", "histogram"]
    help: str
    labels: tuple[str, ...] = ()


class Histogram(NamedTuple):
    """The value of one series of a histogram."""

    buckets: list[tuple[str, int]]
    """(upper bound as text, cumulative count), ending with "+Inf"."""
    total: float | None = None
    """The sum of all observations, if it is known."""


def families(prefix: str, metrics: Iterable[Metric], values: Mapping[str, Any]) -> Iterator[Family]:
    """Yields the samples of one scrape.

    Args:
        prefix: The start of every served name.
        metrics: The declarations. One without a value is left out.
        values: By metric name: the value, or for a metric with labels a mapping from tuples of
            label values to values.
    """
    for metric in metrics:
        if metric.name in values:
            samples = values[metric.name] if metric.labels else {(): values[metric.name]}
            yield _family(prefix + metric.name, metric, samples)


def _family(name: str, metric: Metric, samples: Mapping[tuple[str, ...], Any]) -> Family:
    if metric.type == "histogram":
        histogram = HistogramMetricFamily(name, metric.help, labels=metric.labels)
        for labels, (buckets, total) in samples.items():
            histogram.add_metric(labels, buckets, total)
        return histogram
    kind = CounterMetricFamily if metric.type == "counter" else GaugeMetricFamily
    family = kind(name, metric.help, labels=metric.labels)
    for labels, value in samples.items():
        family.add_metric(labels, value)
    return family
