"""Recall and latency of queries through boto3 and the gateway, beside Lance on local disk."""

from __future__ import annotations

import os
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

import holdfast
from bench.figure import Bound, Figure
from bench.peers.vectors import corpus, gateway

LAYOUT = holdfast.LocalLayout(arena_mib=512, flash_mib=2048, serve="vectors")
TOP_K = 10
SHARES = (0.1, 0.01, 0.001)
_NAMES = {"vectorBucketName": "bench", "indexName": "packages"}
_BATCH = 500

Search = Callable[[NDArray[np.float32]], list[str]]


class Bed:
    """The corpus, and an index of it behind a gateway. A vector's key is its row."""

    def __init__(self, local: holdfast.LocalCluster, cluster: holdfast.Cluster) -> None:
        with np.load(corpus.PATH) as arrays:
            self.vectors, self.queries = np.split(arrays["vectors"], [corpus.VECTORS])
            self.sections = arrays["sections"][: corpus.VECTORS]
        self._distances = 1 - self.queries @ self.vectors.T
        self.index = cluster.vector_index(*_NAMES.values(), create=True, dimension=384)
        key = cluster.keys.create()
        self._api = gateway.connect(local.gateway_address("vectors"), key.id, key.secret)

    def load(self) -> float:
        """Puts the corpus and indexes all of it. Returns the vectors put per second."""
        began_s = time.perf_counter()
        for start in range(0, corpus.VECTORS, _BATCH):
            rows = range(start, start + _BATCH)
            metadata = [{"row": row, "section": self.sections[row]} for row in rows]
            self.index.put(map(str, rows), self.vectors[start : start + _BATCH], metadata)
        rate = corpus.VECTORS / (time.perf_counter() - began_s)
        self.index.optimize()
        return rate

    def by_gateway(self, query: NDArray[np.float32], **options: Any) -> list[str]:
        """Searches with boto3."""
        vector = {"float32": query.tolist()}
        found = self._api.query_vectors(
            **_NAMES, topK=TOP_K, queryVector=vector, returnDistance=True, **options
        )
        return [each["key"] for each in found["vectors"]]

    def in_process(self, query: NDArray[np.float32]) -> list[str]:
        """Searches with the Python API."""
        return [each.key for each in self.index.query(query, TOP_K, with_metadata=False)]

    def filters(self, share: float) -> list[tuple[dict[str, Any], NDArray[np.bool_]]]:
        """Returns a filter that keeps random rows, and one that keeps the most similar number of
        rows on one subject, each with the rows that it keeps."""
        count, sizes = round(share * corpus.VECTORS), Counter(self.sections.tolist())
        section = min(sizes, key=lambda name: abs(sizes[name] - count))
        return [
            ({"row": {"$lt": count}}, np.arange(corpus.VECTORS) < count),
            ({"section": section}, self.sections == section),
        ]

    def run(self, search: Search, kept: NDArray[np.bool_] | None = None) -> tuple[float, float]:
        """Returns the recall of all queries against brute force, and their median milliseconds."""
        hits, seconds = 0, []
        for query, exact in zip(self.queries, self._distances, strict=True):
            began_s = time.perf_counter()
            keys = search(query)
            seconds.append(time.perf_counter() - began_s)
            distances = exact if kept is None else np.where(kept, exact, np.inf)
            farthest = np.partition(distances, TOP_K - 1)[TOP_K - 1] + 1e-6  # Ties count.
            hits += int((distances[list(set(map(int, keys)))] <= farthest).sum())
        return hits / (TOP_K * len(self.queries)), 1000 * float(np.median(seconds))


def _local_search(bed: Bed, volume: holdfast.Volume, folder: Path, recall: float) -> Search:
    """Copies the dataset, and finds the fewest partitions with which Lance reaches `recall`."""
    import lance

    prefix = f"{holdfast.VectorIndex.DIRECTORY}{bed.index.name}/"
    for entry in volume.list(prefix, recursive=True):
        if entry.is_file:
            path = folder / entry.path.removeprefix(prefix)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(volume.get(entry.path))
    dataset = lance.dataset(folder)

    def search(probes: int, query: NDArray[np.float32]) -> list[str]:
        nearest = {"column": "vector", "q": query, "k": TOP_K, "nprobes": probes}
        keys: list[str] = dataset.to_table(["key", "_distance"], nearest=nearest)["key"].to_pylist()
        return keys

    too_few, enough = 0, 224
    while enough - too_few > 1:
        probes = (too_few + enough) // 2
        is_enough = bed.run(partial(search, probes))[0] >= recall
        too_few, enough = (too_few, probes) if is_enough else (probes, enough)
    return partial(search, enough)


def measure(rounds: int) -> list[Figure]:
    """Returns the figures of recall and latency."""
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    with (
        holdfast.LocalCluster(LAYOUT) as local,
        local.connect() as cluster,
        tempfile.TemporaryDirectory() as folder,
    ):
        bed = Bed(local, cluster)
        put_rate = bed.load()
        recall, _ = bed.run(bed.by_gateway)
        filtered = {
            f"{100 * kept.mean():.2g} % by {next(iter(document))}": bed.run(
                partial(bed.by_gateway, filter=document), kept
            )
            for share in SHARES
            for document, kept in bed.filters(share)
        }
        baseline = _local_search(bed, cluster.volume(bed.index.volume), Path(folder), recall)
        times = np.array(
            [(bed.run(bed.by_gateway)[1], bed.run(baseline)[1]) for _ in range(rounds)]
        )
        milliseconds = {
            "gateway": np.median(times[:, 0]),
            "Lance": np.median(times[:, 1]),
            "Python API": bed.run(bed.in_process)[1],
            "gateway with metadata": bed.run(partial(bed.by_gateway, returnMetadata=True))[1],
        }
    recalls = Bound(0.95, 0.99)
    by_filter = {name: f"{it[0]:.3f} in {it[1]:.1f} ms" for name, it in filtered.items()}
    medians = {name: f"{ms:.2f} ms" for name, ms in milliseconds.items()}
    ratios = (times[:, 0] / times[:, 1]).tolist()
    return [
        Figure("vector_recall", "", [recall], recalls, {"puts": f"{put_rate:.0f} vectors/s"}),
        Figure("vector_recall_filtered", "", [min(filtered.values())[0]], recalls, by_filter),
        Figure("vector_latency_vs_local", "x", ratios, Bound(3, 1.5, at_least=False), medians),
    ]
