"""Recall and latency at a million vectors, beside a tenth of them, through the gateway."""

from __future__ import annotations

import os
import time
from typing import Any

import numpy as np
from numpy.typing import NDArray

import holdfast
from bench.figure import Bound, Figure
from bench.peers.vectors import gateway

LAYOUT = holdfast.LocalLayout(arena_mib=512, flash_mib=8192, serve="vectors")
SIZES = {"large": 1_000_000, "small": 100_000}
DIMENSION, LATENT_DIMENSION, CLUSTERS = 128, 32, 3000
TOP_K = 10
QUERIES_PER_ROUND = 100
WARM_UP_QUERIES = 500
_BATCH = 10_000
_SEED = 2026
Matrix = NDArray[np.float32]


def clustered(count: int) -> Matrix:
    """Returns unit vectors from overlapping clusters of unequal sizes.

    Each cluster is as wide as the cloud of all centers, in a subspace, with noise outside it.
    """
    random = np.random.default_rng(_SEED)
    centers = random.standard_normal((CLUSTERS, LATENT_DIMENSION))
    weights = random.lognormal(size=CLUSTERS)
    basis = np.linalg.qr(random.standard_normal((DIMENSION, LATENT_DIMENSION)))[0].T
    vectors = np.empty((count, DIMENSION), np.float32)
    for part in np.array_split(vectors, 100):
        points = centers[random.choice(CLUSTERS, len(part), p=weights / weights.sum())]
        points += random.standard_normal(points.shape)
        rows = points @ basis + 0.1 * random.standard_normal(part.shape)
        part[:] = rows / np.linalg.norm(rows, axis=1, keepdims=True)
    return vectors


def load(cluster: holdfast.Cluster, name: str, vectors: Matrix) -> float:
    """Puts the vectors with their rows as keys, and indexes them. Returns the seconds."""
    began_s = time.perf_counter()
    index = cluster.vector_index("bench", name, create=True, dimension=DIMENSION)
    for start in range(0, len(vectors), _BATCH):
        index.put(map(str, range(start, start + _BATCH)), vectors[start : start + _BATCH])
    index.optimize()
    return time.perf_counter() - began_s


def search(api: Any, name: str, queries: Matrix) -> tuple[list[list[int]], float]:
    """Returns the rows that each query finds, and the median milliseconds."""
    rows, seconds = [], []
    for query in queries:
        began_s = time.perf_counter()
        found = api.query_vectors(
            vectorBucketName="bench",
            indexName=name,
            topK=TOP_K,
            queryVector={"float32": query.tolist()},
            returnDistance=True,
        )
        seconds.append(time.perf_counter() - began_s)
        rows.append([int(each["key"]) for each in found["vectors"]])
    return rows, 1000 * float(np.median(seconds))


def recall(vectors: Matrix, queries: Matrix, found: list[list[int]]) -> float:
    """Returns the share of the true nearest rows, by brute force, that were found."""
    hits = 0
    for start in range(0, len(queries), 50):
        for row, cosines in enumerate(queries[start : start + 50] @ vectors.T, start):
            hits += int(np.isin(np.argpartition(cosines, -TOP_K)[-TOP_K:], found[row]).sum())
    return hits / (TOP_K * len(queries))


def measure(rounds: int) -> list[Figure]:
    """Returns the recall at a million vectors, and the ratio of the latencies."""
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    points = clustered(SIZES["large"] + WARM_UP_QUERIES + rounds * QUERIES_PER_ROUND)
    vectors, warm_up, queries = np.split(points, np.cumsum([SIZES["large"], WARM_UP_QUERIES]))
    found: dict[str, list[list[int]]] = {name: [] for name in SIZES}
    times: dict[str, list[float]] = {name: [] for name in SIZES}
    with holdfast.LocalCluster(LAYOUT) as local:
        with local.connect() as cluster:
            load_s = {name: load(cluster, name, vectors[:size]) for name, size in SIZES.items()}
            key = cluster.keys.create(actions=["read", "list"])
        api = gateway.connect(local.gateway_address("vectors"), key.id, key.secret)
        cold_ms = search(api, "large", warm_up[:20])[1]
        for name in SIZES:
            search(api, name, warm_up)
        for part in np.split(queries, rounds):
            for name in SIZES:
                rows, milliseconds = search(api, name, part)
                found[name] += rows
                times[name].append(milliseconds)
    recalls = {name: recall(vectors[:size], queries, found[name]) for name, size in SIZES.items()}
    beside = {"at 100,000": f"{recalls['small']:.3f}", "load": f"{load_s['large']:.0f} s"}
    medians = {f"{SIZES[name]:,}": f"{np.median(times[name]):.1f} ms" for name in SIZES}
    medians["first 20 queries"] = f"{cold_ms:.0f} ms"
    ratios = np.divide(times["large"], times["small"]).tolist()
    return [
        Figure("vector_recall_1m", "", [recalls["large"]], Bound(0.95, 0.99), beside),
        Figure("vector_query_1m_vs_100k", "x", ratios, Bound(3, 1.5, at_least=False), medians),
    ]
