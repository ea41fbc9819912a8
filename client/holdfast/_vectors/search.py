"""Finds the nearest vectors: Lance's index proposes candidates, and the stored vectors rank them.

No fixed number of candidates and probed partitions suits all data, so a search checks its results.
If a result was among the last candidates or in one of the last partitions, better ones may have
been missed, and the search is repeated with higher numbers.
"""

from __future__ import annotations

import math
import struct
from typing import Any

import numpy as np
import pyarrow as pa
from lance.bitmap import Bitmap
from numpy.typing import NDArray

from holdfast._vectors.filters import Filter
from holdfast._vectors.version import METRICS, Addresses, Version

_PROBES_PER_ROOT = 3
"""A search first probes this many times sqrt(number of partitions) partitions."""
_PROBES_MARGIN = 3
"""A search ends once it has probed this many times the partitions needed to reach its results."""
_CANDIDATES_PER_RESULT = 4
_CANDIDATES_MAX = 1 << 14
_SAMPLE = 10
"""A search checks at least this many results to judge whether it has probed enough."""
_SPARSE = 2000
"""If a filter keeps less than one row in this many, a scan is faster than the index."""
_RANKED_ROWS_MAX = 4096
"""The most rows that a scan reads through the cache. Lance itself runs larger scans, so that they
do not evict the cached data."""
_ROWS_PER_STEP = 512
_ESTIMATED_NUMBERS = (1e-3, 1e10)
"""Lance's Euclidean estimates miss neighbors below this range of values, and overflow above it."""


class Search:
    """One query on one version."""

    def __init__(
        self, version: Version, vector: NDArray[np.float32], top_k: int, matches: Filter | None
    ) -> None:
        self._version, self._vector, self._top_k = version, vector, top_k
        self._metric = version.mount.info.metric
        self._rows: dict[int, NDArray[np.intp]] | None = None
        """The offsets of the rows that match the filter, by fragment."""
        self._allowed: bytes | None = None
        if matches is not None:
            self._rows = version.matching(matches)
            self._allowed = address_map(self._rows)

    def run(self) -> tuple[list[int], list[float]]:
        """Returns the addresses and distances of the nearest vectors that match, nearest first."""
        recent = list(self._version.unindexed)
        indexed = [number for number in self._version.fragments if number not in recent]
        found = self._search_index(self._count(indexed))
        if found is None:
            found = self._scan(indexed)
        addresses = np.concatenate([found, self._scan(recent)])
        distances = self._distances(addresses)
        best = np.argsort(distances, kind="stable")[: self._top_k]
        return addresses[best].tolist(), distances[best].tolist()

    def _count(self, fragments: list[int]) -> int:
        if self._rows is None:
            return sum(self._version.fragments[number].count for number in fragments)
        return sum(len(self._rows[number]) for number in fragments)

    def _search_index(self, kept: int) -> Addresses | None:
        """Returns the nearest rows from the index, or None if a scan is needed. `kept` is the
        number of indexed rows that match the filter."""
        version, wanted = self._version, max(self._top_k, _SAMPLE)
        candidates, partitions = _CANDIDATES_PER_RESULT * wanted, version.partitions
        if kept <= candidates or kept * _SPARSE <= version.count:
            return None
        if self._metric == "euclidean" and not self._can_estimate():
            return None
        # A filter removes rows from every partition, so probe proportionally more partitions.
        probes = _PROBES_PER_ROOT * math.sqrt(partitions) * version.count / kept
        while candidates <= _CANDIDATES_MAX:
            # To probe all partitions, ask for more than we counted, as Lance may have split some.
            least = math.ceil(probes) if probes < partitions else 4 * partitions
            # The default mode rounds the query, which fails for data far from the origin.
            options = {"k": candidates, "minimum_nprobes": least, "approx_mode": "accurate"}
            found = self._ask_lance(options, fast_search=True)
            if len(found) < min(candidates, kept):  # Some estimated distances have overflowed.
                break
            best = np.argsort(self._distances(found), kind="stable")[:wanted]
            if 2 * best.max() >= candidates:
                candidates *= _CANDIDATES_PER_RESULT
                continue
            if probes >= partitions:
                return found[best]
            needed = _PROBES_MARGIN * self._probes_for(found[best[:: wanted // _SAMPLE]])
            if needed <= probes:
                return found[best]
            probes = max(2 * probes, 1.5 * needed)
        return None

    def _can_estimate(self) -> bool:
        """Returns whether the query and all centroids are within `_ESTIMATED_NUMBERS`."""
        smallest, largest = _ESTIMATED_NUMBERS
        centroids = self._version.centroids
        is_tame = -largest <= centroids.min(initial=0) and centroids.max(initial=0) <= largest
        return bool(is_tame and smallest <= np.abs(self._vector).max() <= largest)

    def _probes_for(self, addresses: Addresses) -> int:
        """Returns how many partitions, nearest to the query first, contain all these rows."""
        points = np.vstack([self._vector, self._version.matrix(addresses)])
        if self._metric == "cosine":
            points /= np.linalg.norm(points, axis=1, keepdims=True)
        # Subtracting the query first keeps float32 precise enough. `einsum` is used instead of `@`
        # because it starts no threads.
        centroids, rows = self._version.centroids - points[0], points[1:] - points[0]
        squares = np.einsum("cd,cd->c", centroids, centroids)
        homes = (squares - 2 * np.einsum("rd,cd->rc", rows, centroids)).argmin(axis=1)
        return int((squares <= squares[homes].max()).sum())

    def _scan(self, numbers: list[int]) -> Addresses:
        """Returns candidate rows that include the nearest matches in the fragments `numbers`."""
        fragments = [self._version.fragments[number] for number in numbers]
        if self._count(numbers) > _RANKED_ROWS_MAX:
            options = {"k": max(self._top_k, _SAMPLE), "use_index": False}
            return self._ask_lance(options, fragments=[each.source for each in fragments])
        addresses = [
            (np.flatnonzero(it.live()) if self._rows is None else self._rows[it.id]) + (it.id << 32)
            for it in fragments
        ]
        return np.concatenate([np.empty(0, np.int64), *addresses])

    def _ask_lance(self, nearest: dict[str, Any], **options: Any) -> Addresses:
        assert self._version.dataset is not None
        query = {"column": "vector", "q": self._vector, "metric": METRICS[self._metric]}
        found = self._version.dataset.scanner(
            ["_distance"],
            nearest=query | nearest,
            with_row_id=True,
            prefilter=True,
            row_addr_allowlist=self._allowed,
            **options,
        ).to_table()
        return np.asarray(found["_rowid"], np.int64).compress(np.isfinite(found["_distance"]))

    def _distances(self, addresses: Addresses) -> NDArray[np.float64]:
        distances, query = np.empty(len(addresses)), self._vector.astype(np.float64)
        for start in range(0, len(addresses), _ROWS_PER_STEP):
            step = slice(start, start + _ROWS_PER_STEP)
            rows = self._version.matrix(addresses[step]).astype(np.float64)
            if self._metric == "cosine":
                lengths = np.sqrt(np.einsum("rd,rd->r", rows, rows) * np.square(query).sum())
                distances[step] = np.maximum(1 - np.einsum("rd,d", rows, query) / lengths, 0)
            else:
                distances[step] = np.linalg.norm(rows - query, axis=1)
        return distances


def address_map(rows: dict[int, NDArray[np.intp]]) -> bytes:
    """Serializes row offsets by fragment in the format of Lance's `RowAddrTreeMap`."""
    pieces = []
    for number, offsets in rows.items():
        if len(offsets):
            _, (roaring,) = Bitmap(pa.array(offsets.astype(np.uint32))).__reduce__()
            pieces.append(struct.pack("<II", number, len(roaring)) + roaring)
    return struct.pack("<I", len(pieces)) + b"".join(pieces)
