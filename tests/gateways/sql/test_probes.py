"""A gateway whose DataFusion fails a probe serves nothing, and each probe can fail."""

import os

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from datafusion import SessionConfig, SessionContext

import holdfast
from holdfast.errors import ConfigInvalid
from holdfast_gateways.sql.worker.probes import FILES, PROBES

IGNORED_CORRECTION = """
import datafusion
original = datafusion.SessionContext.sql
datafusion.SessionContext.sql = (
    lambda self, text, *more, **options: original(
        self, text.replace("to_local_time(", "least("), *more, **options
    )
)
"""
TWO_PARTITIONS = {"datafusion.execution.target_partitions": "2"}
MERGE_JOINS = TWO_PARTITIONS | {
    "datafusion.optimizer.prefer_hash_join": "false",
    "datafusion.sql_parser.enable_subquery_sort_elimination": "false",
}
FIXED = {
    *("bitwise operators", "NaN in a grouped min", "casts in comparisons", "casts in min and max"),
    *("rounded decimals", "constants on the left", "merged IN lists", "CASE in a list"),
    *("seconds of a difference", "negative zero in a list", "nulls in array_has", "zone of now()"),
    *("filters above a join", "constants in an outer join", "nulls in NOT IN"),
    *("lead with IGNORE NULLS", "windows that extend another", "LIMIT above a window"),
    *("fields of structs", "dynamic filters of aggregates", "conditions of merge joins"),
}
"""The probes that DataFusion 56 passes alone. They show only that the corrections do no harm."""


def passes(context, probe):
    try:
        return context.sql(probe.sql).to_arrow_table()[0].to_pylist() == [True] and not probe.error
    except Exception as error:
        return bool(probe.error) and probe.error in str(error)


def test_datafusion_alone_fails_each_probe_whose_fault_is_not_fixed(tmp_path):
    passed = []
    for name, probe in PROBES.items():
        (directory := tmp_path / name).mkdir()
        for place, number in enumerate(probe.files):
            pq.write_table(pa.table(FILES[number]), directory / f"{place}.parquet")
        context = SessionContext(SessionConfig(MERGE_JOINS if probe.spills else TWO_PARTITIONS))
        context.register_parquet("t", directory)
        if all(passes(context, probe) for _ in range(5)):  # One fault depends on timing.
            passed.append(name)
    assert set(passed) == FIXED


@pytest.mark.process
@pytest.mark.full
def test_a_failed_probe_is_named_to_each_caller(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(IGNORED_CORRECTION)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with holdfast.local(arena_mib=32, serve=["sql"]) as local, local.connect() as cluster:
        for _ in range(2):
            with pytest.raises(ConfigInvalid, match=r"probes \(local time\)"):
                cluster.sql("SELECT 1")
