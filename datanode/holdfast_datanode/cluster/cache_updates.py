"""Turns the native node's counters of the KV cache into updates for the metadata leader."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np

from holdfast_kvstore import cache_counts as layout
from holdfast_kvstore.cache_counts import Counts, Owner, RecentCounts, no_counts
from holdfast_kvstore.runtime.randomness import RANDOM
from holdfast_proto import cache_pb2 as pb

UPDATE_BYTES_MAX = 16 << 10
"""An update gets no more rows once it has this size. The remaining rows go into the next update."""
_INTERVAL_S_MIN = 1.0
_UPDATES_PER_S_MAX = 20
"""The limit for all nodes together, so that the leader's work does not grow with the cluster."""
_TRAFFIC = ("read_blocks", "stored_blocks", "served_bytes", "flash_bytes")


class CacheUpdates:
    """Reports the increases of the cache counters to the leader, each once. When the leader
    changes, the recent totals are sent again, because the new leader does not have them."""

    def __init__(self, now_s: float) -> None:
        self._started_s = self._measured_s = now_s
        self._counters: dict[Owner, Mapping[str, Any]] = {}
        self._recent = RecentCounts()
        self._unsent = RecentCounts()
        self._term = 0
        """The Raft term of the leader that this node reports to, or 0. That leader has received all
        counts except those in `_unsent` and `_update`."""
        self._update: pb.CacheUpdate | None = None

    def next(self, stats: Mapping[str, Any], nodes: int, now_s: float) -> pb.CacheUpdate | None:
        """Returns the update for the next heartbeat. `nodes` is the number of data nodes."""
        if now_s - self._measured_s >= max(_INTERVAL_S_MIN, nodes / _UPDATES_PER_S_MAX):
            self._measure(stats, now_s)
            if self._term and self._update is None:
                self._update = self._take_unsent(now_s)
        return self._update

    def delivered(self, term: int, now_s: float) -> None:
        """Records that the leader of `term` got a heartbeat."""
        self._update = None
        if term != self._term:
            self._term, self._unsent = term, RecentCounts()
            for owner in self._recent:
                self._unsent.add(owner, self._recent.get(owner, now_s), now_s)

    def _measure(self, stats: Mapping[str, Any], now_s: float) -> None:
        counters = {(number, 0): it for number, it in stats.get("tenant_reuse", {}).items()}
        counters |= {(it["tenant"], key): it for key, it in stats.get("space_traffic", {}).items()}
        for owner, counts in _increases(self._counters, counters):
            self._recent.add(owner, counts, now_s)
            self._unsent.add(owner, counts, now_s)
        self._counters, self._measured_s = counters, now_s

    def _take_unsent(self, now_s: float) -> pb.CacheUpdate | None:
        rows, size_bytes = [], 0
        for owner in self._unsent:
            row = pb.CacheCounts(
                tenant_number=owner[0],
                space_number=owner[1],
                values=np.trim_zeros(self._unsent.get(owner, now_s), "b").tolist(),
                horizon_bytes=self._counters.get(owner, {}).get("horizon_bytes", 0),
            )
            rows.append(row)
            self._unsent.remove(owner)
            if (size_bytes := size_bytes + row.ByteSize()) >= UPDATE_BYTES_MAX:
                break
        if not rows:
            return None
        uptime_s = int(now_s - self._started_s)
        return pb.CacheUpdate(
            term=self._term, id=RANDOM.getrandbits(64), counts=rows, uptime_s=uptime_s
        )


def _increases(
    before: Mapping[Owner, Mapping[str, Any]], now: Mapping[Owner, Mapping[str, Any]]
) -> Iterator[tuple[Owner, Counts]]:
    """Yields the increase of each counter. A space's traffic also counts for its tenant."""
    for owner, counters in now.items():
        if counters == (old := before.get(owner, {})):
            continue
        increase = np.maximum(0, _vector(owner, counters) - _vector(owner, old))
        yield owner, increase
        if owner[1]:
            of_tenant = no_counts((owner[0], 0))
            of_tenant[layout.TRAFFIC] = increase
            yield (owner[0], 0), of_tenant


def _vector(owner: Owner, counters: Mapping[str, Any]) -> Counts:
    counts = no_counts(owner)
    if not counters:
        return counts
    if owner[1]:
        counts[layout.TRAFFIC] = [counters[name] for name in _TRAFFIC]
        return counts
    counts[layout.REFERENCES], counts[layout.SAMPLED] = counters["references"], counters["sampled"]
    counts[layout.SAMPLES] = counters["samples"]
    counts[layout.AGES] = _buckets(counters["eviction_ages"], layout.AGE_BOUNDS_LOG2)
    counts[layout.REUSES] = _buckets(counters["reuses"], layout.REUSE_BOUNDS_LOG2)
    return counts


def _buckets(histogram: Mapping[int, float], bounds_log2: Counts) -> Counts:
    """Converts {bucket bound: count} to an array with one count for each of `bounds_log2`. The keys
    were rounded to integers, so each is assigned to the nearest bound."""
    found = np.log2(np.maximum(1.0, np.array(list(histogram), np.float64)))
    places = np.rint(np.interp(found, bounds_log2, np.arange(len(bounds_log2)))).astype(int)
    return np.bincount(places, list(histogram.values()), len(bounds_log2)).astype(np.float64)
