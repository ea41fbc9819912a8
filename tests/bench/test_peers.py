"""The peers' benchmark: its ratios, its file, and its workload on real and faulty stores."""

import json
from pathlib import Path

import pyarrow as pa
import pytest

from bench.figure import Bound, Figure
from bench.peers.kv.comparison import compare
from bench.peers.kv.holdfast_store import HoldfastSameHost
from bench.peers.kv.store import Buffer
from bench.peers.kv.worker import Workload
from bench.peers.sql.suites import check
from bench.report import update_json


def test_holdfast_is_compared_with_the_peer_that_has_the_best_median() -> None:
    samples = {"ours": [4.0, 4.0, 4.0], "steady": [2.0, 2.0, 2.0], "erratic": [1.0, 1.0, 8.0]}
    assert compare("rate", samples, Bound(1, 2)).values == [2, 2, 2]
    assert compare("time", samples, Bound(1, 0.5, at_least=False)).values == [4, 4, 0.5]


def test_a_partial_run_keeps_the_other_figures(tmp_path: Path) -> None:
    path = tmp_path / "figures.json"
    update_json(path, [Figure("a", "", [1], None, {}), Figure("b", "", [2], None, {})], {})
    update_json(path, [Figure("b", "", [3], None, {})], {})
    figures = json.loads(path.read_text())["figures"]
    assert {name: figure["median"] for name, figure in figures.items()} == {"a": 1, "b": 3}


def test_a_query_must_give_the_rows_of_duckdb() -> None:
    expected = pa.table({"n": [1, 2], "x": [1 / 3, None]})
    check(1, pa.table({"n": [1, 2], "x": [0.333333, None]}), expected)
    for wrong in (expected[:1], expected[::-1], pa.table({"n": [1, 2], "x": [0.3333, None]})):
        with pytest.raises(RuntimeError, match="query 1 gives"):
            check(1, wrong, expected)


@pytest.mark.process
@pytest.mark.full
def test_the_workload_notices_wrong_bytes() -> None:
    buffers = []

    def make_store(source: Buffer, destination: Buffer) -> HoldfastSameHost:
        buffers.append(source)
        return HoldfastSameHost(source, destination)

    workload = Workload(make_store, 1 << 20)
    try:
        assert min(workload.put(0), workload.get(0), workload.latency(0)) > 0
        buffers[0].array[:, -1] += 1
        with pytest.raises(RuntimeError, match="wrong bytes"):
            workload.get(0)
    finally:
        workload.store.close()
