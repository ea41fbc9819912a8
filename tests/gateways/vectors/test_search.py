"""Searches of quantized indexes, against brute force."""

import numpy as np
import pytest

from holdfast._vectors import maintenance, search
from holdfast.local_cluster.waiting import wait_for
from tests.support.rounds import draw_seed, full_only
from tests.support.s3.clients import WAIT_S
from tests.support.vectors.datasets import distances, download, keys_of

DIMENSION, QUERIES = 32, 20


def points(shape, count):
    numbers = np.random.default_rng(draw_seed())
    noise = numbers.normal(size=(count + QUERIES, DIMENSION))
    centers = numbers.normal(size=(20, DIMENSION))[numbers.integers(20, size=len(noise))]
    matrix = {
        "uniform": numbers.uniform(-1, 1, noise.shape),
        "overlapping": centers + noise,
        "flat": noise[:, :4] @ numbers.normal(size=(4, DIMENSION)),
        "far from the origin": noise + 1000,
        "near duplicates": centers + noise / 1000,
        "tiny": noise * 1e-12,
        "huge": noise * 1e16,
    }[shape]
    return np.split(matrix.astype(np.float32), [count])


def check(index, matrix, queries, rows=None, top_k=10, **options):
    """Asserts the recall among `rows`, and that the distances are exact and ascending."""
    rows, recalls = np.arange(len(matrix)) if rows is None else rows, []
    for query in queries:
        exact = distances(matrix.astype(float), query.astype(float), index.metric)
        found = index.query(query, top_k, **options)
        keys = list(map(int, keys_of(found)))
        assert len(set(keys)) == min(top_k, len(rows)) and np.isin(keys, rows).all()
        assert [it.distance for it in found] == pytest.approx(np.sort(exact[keys]), 1e-5, 1e-30)
        recalls.append(np.isin(rows[np.argsort(exact[rows])[:top_k]], keys).mean())
    assert np.mean(recalls) >= 0.95


def index_types(volume, folder):
    return [it.index_type for it in download(volume, folder).describe_indices()]


@pytest.mark.variations
@pytest.mark.parametrize(
    ("shape", "metric"),
    [
        ("uniform", "cosine"),
        ("far from the origin", "euclidean"),
        ("near duplicates", "euclidean"),
        ("tiny", "euclidean"),
        full_only("huge", "euclidean"),
        full_only("near duplicates", "cosine"),
        full_only("flat", "cosine"),
    ],
)
def test_recall_does_not_depend_on_the_shape_of_the_data(library, volume, shape, metric):
    matrix, queries = points(shape, 6000)
    index = library.vector_index(
        volume.name, "books", create=True, dimension=DIMENSION, metric=metric
    )
    index.put(map(str, range(len(matrix))), matrix)
    index.optimize()
    check(index, matrix, queries)
    check(index, matrix, queries[:3], top_k=300)


@pytest.mark.full
@pytest.mark.parametrize("metric", ["euclidean", full_only("cosine")])
def test_recall_with_filters_after_upserts_and_deletes(library, volume, metric, monkeypatch):
    (matrix, queries), rows = points("overlapping", 6000), np.arange(6000)
    index = library.vector_index(
        volume.name, "books", create=True, dimension=DIMENSION, metric=metric
    )

    def put(chosen):
        metadata = [{"n": row, "x": matrix[row, 0]} for row in chosen]
        index.put(map(str, chosen), matrix[chosen], metadata)

    def check_filters(live):
        check(index, matrix, queries, live)
        for most in (1000, 100, 4):
            check(index, matrix, queries[:8], live[live < most], filter={"n": {"$lt": most}})
        check(index, matrix, queries[:8], live[matrix[live, 0] > 2], filter={"x": {"$gt": 2}})

    put(rows[:5600])
    index.optimize()
    check(index, matrix, queries, rows[:5600])
    matrix[:600:3] = np.tile(queries, (10, 1)) + matrix[:600:3] / 2
    put(np.concatenate([rows[:600:3], rows[5600:]]))
    index.delete(map(str, rows[1::7]))
    check_filters(live := np.delete(rows, rows[1::7]))
    with monkeypatch.context() as patched:
        patched.setattr(search, "_RANKED_ROWS_MAX", 0)
        check_filters(live)
    index.optimize()
    check_filters(live)


@pytest.mark.parametrize(("longest", "scale"), [(16, 1e9), (14, 1e14)])
def test_estimates_that_overflow_hide_no_vectors(library, volume, longest, scale):
    numbers = np.random.default_rng(3)
    lengths = 10.0 ** numbers.uniform(-17, longest, (3000, 1))
    matrix = (numbers.normal(size=(3000, 64)) * lengths).astype(np.float32)
    index = library.vector_index(
        volume.name, "books", create=True, dimension=64, metric="euclidean"
    )
    index.put(map(str, range(len(matrix))), matrix)
    index.optimize()
    check(index, matrix, (numbers.normal(size=(4, 64)) * scale).astype(np.float32))


@pytest.mark.full
def test_only_optimize_quantizes_an_earlier_index(library, volume, monkeypatch, tmp_path):
    matrix, queries = points("overlapping", 3000)
    index = library.vector_index(volume.name, "books", create=True, dimension=DIMENSION)
    with monkeypatch.context() as patched:
        patched.setattr(maintenance, "_QUANTIZED_DIMENSION_MIN", 5000)
        index.put(map(str, range(1100)), matrix[:1100])
        index.optimize()
    index.put(map(str, range(1100, len(matrix))), matrix[1100:])
    wait_for("the retraining", lambda: index._store.read(lambda it: it.partitions > 50), WAIT_S)
    assert index_types(volume, tmp_path / "old") == ["IVF_FLAT"]
    check(index, matrix, queries)
    index.optimize()
    assert index_types(volume, tmp_path / "new") == ["IVF_RQ"]
    check(index, matrix, queries)


@pytest.mark.full
def test_writes_go_on_while_an_index_is_built(library, volume, monkeypatch):
    (matrix, queries), train = points("overlapping", 2010), maintenance._train
    index = library.vector_index(volume.name, "books", create=True, dimension=DIMENSION)
    monkeypatch.setattr("holdfast._vectors.store._BACKLOG", 4)
    recent = []

    def interrupted(*arguments):
        if not recent:
            matrix[:10] = queries[:10] + 0.1
            for row in range(10):
                index.put([str(row), str(2000 + row)], matrix[[row, 2000 + row]])
            index.delete(map(str, range(1000, 2000)))
            recent.append(index._store.read(lambda version: len(version.fragments)))
            check(index, matrix, queries, live)
        return train(*arguments)

    live = np.r_[:1000, 2000:2010]
    monkeypatch.setattr(maintenance, "_train", interrupted)
    index.put(map(str, range(2000)), matrix[:2000])
    index.optimize()
    assert recent[0] <= 5 and index._store.read(lambda version: version.partitions)
    check(index, matrix, queries, live)
