"""Sums the data nodes' KV cache counters, and estimates hit rate curves from them.

The estimate uses the adjusted SHARDS algorithm (Waldspurger et al., FAST 2015).
"""

from __future__ import annotations

from statistics import median

import numpy as np

from holdfast_kvstore import cache_counts as layout
from holdfast_kvstore.cache_counts import Counts, RecentCounts, no_counts
from holdfast_proto import cache_pb2 as pb

_SAMPLES_MIN = 1000
"""The fewest sampled references for a curve. They give a standard error of about 0.02."""
_SCALES = 2.0 ** (np.arange(-16, 13) / 4)
"""The cache sizes on a curve, from 1/16 to 8 times the current size."""
_REPORTS_PER_S_MAX = 50
"""The rate at which all clients together are asked to send their counts of prompts."""


class CacheStatistics:
    """The cache counts that the leader keeps in memory for one term, summed over all nodes.

    One thread may change them while others read.
    """

    def __init__(self) -> None:
        self._start(0)
        self._report_due_s = 0.0

    def _start(self, term: int) -> None:
        self._term = term
        self._recent = RecentCounts()
        self._horizons_bytes: dict[int, int] = {}
        self._last_updates: dict[int, tuple[int, float]] = {}
        """By node: the id of its last update, and when the node started."""

    def hear(self, term: int, node_id: int, update: pb.CacheUpdate, now_s: float) -> None:
        """Adds a heartbeat's counts, unless they are a repeat or were meant for another leader."""
        if term != self._term:
            self._start(term)
        if update.term != term or update.id == self._last_updates.get(node_id, (None,))[0]:
            return
        self._last_updates[node_id] = update.id, now_s - update.uptime_s
        for row in update.counts:
            owner = row.tenant_number, row.space_number
            counts = no_counts(owner)
            values = row.values[: len(counts)]
            counts[: len(values)] = values
            self._recent.add(owner, counts, now_s)
            if row.horizon_bytes:
                self._horizons_bytes[row.tenant_number] = row.horizon_bytes

    def sampled_s(self, now_s: float) -> int:
        """Returns the median time for which the nodes with traffic have been sampling."""
        starts_s = [started_s for _, started_s in self._last_updates.copy().values()]
        return max(0, round(now_s - median(starts_s))) if starts_s else 0

    def next_report_s(self, now_s: float) -> float:
        """Returns how long a client that has sent its counts of prompts must wait to send more."""
        wait_s = self._report_due_s + 1 / _REPORTS_PER_S_MAX - now_s
        wait_s = min(max(wait_s, layout.REPORT_WAIT_S_MIN), layout.REPORT_WAIT_S_MAX)
        self._report_due_s = now_s + wait_s
        return wait_s

    def looked_up_blocks(self, tenant: int, now_s: float) -> float:
        """Returns the blocks of a tenant's recent prompts that data nodes have seen."""
        return float(self._recent.get((tenant, 0), now_s)[layout.REFERENCES])

    def space_traffic(self, tenant: int, space: int, now_s: float) -> pb.CacheTraffic:
        return _traffic(self._recent.get((tenant, space), now_s))

    def report(self, tenant: int, size_bytes: int, now_s: float) -> pb.CacheReport:
        """Returns a tenant's traffic and evictions, and its curve around `size_bytes`."""
        counts = self._recent.get((tenant, 0), now_s)
        ages = counts[layout.AGES]
        return pb.CacheReport(
            window_s=layout.WINDOW_S,
            size_bytes=size_bytes,
            traffic=_traffic(counts),
            curve=_curve(counts, size_bytes, self._horizons_bytes.get(tenant, 0)),
            eviction_ages=[
                pb.EvictionAge(age_s=1 << place, blocks=blocks)
                for place, blocks in enumerate(ages.tolist())
                if round(blocks)
            ],
            eviction_age_median_s=_median_age_s(ages),
        )


def _traffic(counts: Counts) -> pb.CacheTraffic:
    read, stored, served_bytes, flash_bytes = counts[layout.TRAFFIC].tolist()
    return pb.CacheTraffic(
        read_blocks=round(read),
        stored_blocks=round(stored),
        memory_bytes=round(max(0, served_bytes - flash_bytes)),
        flash_bytes=round(flash_bytes),
    )


def _curve(counts: Counts, size_bytes: int, horizon_bytes: int) -> list[pb.CurvePoint]:
    references, sampled = counts[layout.REFERENCES], counts[layout.SAMPLED]
    if counts[layout.SAMPLES] < _SAMPLES_MIN or not sampled:
        return []
    sizes = size_bytes * _SCALES
    is_known = (sizes >= 2 ** layout.REUSE_BOUNDS_LOG2[0]) & (sizes <= horizon_bytes)
    scales, sizes = _SCALES[is_known], sizes[is_known]
    hits = np.interp(np.log2(sizes), layout.REUSE_BOUNDS_LOG2, np.cumsum(counts[layout.REUSES]))
    # Misses are estimated rather than hits, because one popular block can dominate a sample's hits.
    rates = np.clip(1 - (sampled - hits) / references, 0, 1)
    return [
        pb.CurvePoint(scale=scale, size_bytes=round(size), hit_rate=rate)
        for scale, size, rate in zip(scales.tolist(), sizes.tolist(), rates.tolist(), strict=True)
    ]


def _median_age_s(ages: Counts) -> float | None:
    if not ages.round().any():
        return None
    below = np.cumsum(ages)
    place = int(np.searchsorted(below, below[-1] / 2))
    return float(2 ** (place - (below[place] - below[-1] / 2) / ages[place]))
