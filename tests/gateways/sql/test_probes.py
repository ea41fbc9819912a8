"""A gateway whose DataFusion fails a probe serves nothing, and each probe can fail."""

import os

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from datafusion import SessionConfig, SessionContext

import holdfast
from holdfast.errors import ConfigInvalid
from holdfast_gateways.sql.worker.probes import FILES, PROBES

IGNORED_SETTING = """
import datafusion
original = datafusion.SessionConfig.set
datafusion.SessionConfig.set = (
    lambda self, name, value: self if "window_limits" in name else original(self, name, value)
)
"""
TWO_PARTITIONS = {"datafusion.execution.target_partitions": "2"}
MERGE_JOINS = TWO_PARTITIONS | {
    "datafusion.optimizer.prefer_hash_join": "false",
    "datafusion.sql_parser.enable_subquery_sort_elimination": "false",
}


def passes(context, probe):
    try:
        return context.sql(probe.sql).to_arrow_table()[0].to_pylist() == [True] and not probe.error
    except Exception as error:
        return bool(probe.error) and probe.error in str(error)


def test_datafusion_alone_fails_each_probe(tmp_path):
    """One that it passes tests nothing, or tests a correction that can go."""
    passed = []
    for name, probe in PROBES.items():
        (directory := tmp_path / name).mkdir()
        for place, number in enumerate(probe.files):
            pq.write_table(pa.table(FILES[number]), directory / f"{place}.parquet")
        context = SessionContext(SessionConfig(MERGE_JOINS if probe.spills else TWO_PARTITIONS))
        context.register_parquet("t", directory)
        if all(passes(context, probe) for _ in range(5)):  # One fault depends on timing.
            passed.append(name)
    assert not passed, ", ".join(passed)


@pytest.mark.process
@pytest.mark.full
def test_a_failed_probe_is_named_to_each_caller(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(IGNORED_SETTING)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with holdfast.local(arena_mib=32, serve=["sql"]) as local, local.connect() as cluster:
        for _ in range(2):
            with pytest.raises(ConfigInvalid, match=r"probes \(LIMIT above a window\)"):
                cluster.sql("SELECT 1")
