"""Statements that need more than their memory."""

import hashlib
import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from holdfast.errors import QuotaExceeded
from tests.support.csi.driver import children_of
from tests.support.datanode.waiting import wait_for
from tests.support.sql.serving import put_parquet, rows, running_gateway

MEMORY_BYTES = 256 << 20
TEXT_BYTES = 256
ROW_COUNT = 4 * MEMORY_BYTES // TEXT_BYTES
SECRET = "what only the tenant may read"
WIDE = (
    f"(SELECT value * 7919 % {ROW_COUNT} AS n, "
    f"rpad(md5(CAST(value AS TEXT)), {TEXT_BYTES}, '{SECRET}') AS s "
    f"FROM range({ROW_COUNT}) r(value))"
)
"""Four times the memory."""


@pytest.fixture
def small(served, tmp_path):
    with running_gateway(served, memory_bytes=MEMORY_BYTES, spill_directory=str(tmp_path)) as it:
        yield it
    assert not list(tmp_path.iterdir())


def spill_files(folder, pid=None):
    """Returns the descriptors that this process's descendants have for files in a folder."""
    found = []
    for child in children_of(pid or os.getpid()):
        found += spill_files(folder, child)
        with suppress(OSError):
            descriptors = Path(f"/proc/{child}/fd").iterdir()
            found += [it for it in descriptors if it.resolve().is_relative_to(folder)]
    return found


def spilled(folder):
    """Returns the starts of the files that have some length."""
    found = []
    for path in spill_files(folder):
        with suppress(OSError), path.open("rb") as file:
            found.append(file.read(8 << 20))
    return [start for start in found if len(start) == 8 << 20]


@pytest.mark.full
def test_a_join_of_four_times_the_memory_on_each_side(small, library):
    query = (
        f"SELECT count(*), sum(a.n), count(*) FILTER (WHERE a.s = b.s) FROM {WIDE} a "
        f"JOIN {WIDE} b ON a.n = b.n"
    )
    total = ROW_COUNT * (ROW_COUNT - 1) // 2
    assert rows(library.sql(query, gateway=small.url)) == [(ROW_COUNT, total, ROW_COUNT)]


@pytest.mark.full
def test_a_sort_and_an_aggregate(small, library):
    half = f"(SELECT * FROM {WIDE} WHERE n % 2 = 0)"
    ranked = f"SELECT s, lag(s) OVER (ORDER BY s) AS previous FROM {half}"
    for query in (
        f"SELECT count(*) FROM ({ranked}) WHERE previous IS NULL OR previous < s",
        f"SELECT count(*) FROM (SELECT s FROM {half} GROUP BY s HAVING count(*) = 1)",
    ):
        assert rows(library.sql(query, gateway=small.url)) == [(ROW_COUNT // 2,)]


@pytest.mark.full
def test_long_documents_are_joined_into_a_table_once(small, library, volume):
    count = 2 * MEMORY_BYTES // 8192
    query = f"SELECT n, repeat(lpad(n::text, 32, ' '), 256) AS s FROM range({count}) r(n)"
    options = {"volume": volume.name, "gateway": small.url}
    put_parquet(volume, "ids.parquet", {"n": [it * 7919 % count for it in range(count)]})
    library.sql("CREATE TABLE t (n BIGINT, s TEXT)", **options)
    ids = f"'holdfast://{volume.name}/ids.parquet'"
    joined = f"SELECT a.n, s FROM ({query}) a JOIN {ids} b ON a.n = b.n"
    # DuckDB's sort holds a hundred thousand rows in memory, however long they are.
    with pytest.raises(QuotaExceeded, match="cannot spill"):
        library.sql(f"INSERT INTO t {joined} ORDER BY s", **options)
    assert rows(library.sql(f"INSERT INTO t {joined}", **options)) == [(count,)]
    found = library.sql("SELECT count(*), count(DISTINCT n) FROM t", **options)
    assert rows(found) == [(count, count)]


@pytest.mark.full
def test_a_table_larger_than_the_memory_is_sorted_and_changed(small, library, volume):
    count, options = ROW_COUNT // 4, {"volume": volume.name, "gateway": small.url}
    for statement, changed in {
        f"CREATE TABLE t AS SELECT * FROM {WIDE} WHERE n < {count} ORDER BY s": count,
        "UPDATE t SET n = n + 1": count,
        "DELETE FROM t WHERE n % 2 = 0": count // 2,
        "SELECT sum(n) FROM t": (count // 2) ** 2,
    }.items():
        assert rows(library.sql(statement, **options)) == [(changed,)]


@pytest.mark.full
def test_a_source_larger_than_the_memory_is_merged_once(small, library, volume):
    count, options = ROW_COUNT // 4, {"volume": volume.name, "gateway": small.url}
    library.sql(
        f"CREATE TABLE t AS SELECT value AS n, '' AS s FROM range(-5, {count}) r(value)", **options
    )
    merge = (
        f"MERGE INTO t USING (SELECT n + 5 AS n, s FROM {WIDE} WHERE n < {count}) u ON t.n = u.n "
        "WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
    )
    assert rows(library.sql(merge, **options)) == [(count,)]
    found = library.sql("SELECT count(*), count(DISTINCT n), sum(length(s)) FROM t", **options)
    assert rows(found) == [(count + 10, count + 10, count * TEXT_BYTES)]


def test_spilled_rows_are_encrypted_and_go_with_a_killed_worker(served, library, tmp_path):
    query = (
        f"SELECT md5(CAST(value AS TEXT)) || '{SECRET}' FROM range(1000000000) r(value) ORDER BY 1"
    )
    limits = {"memory_bytes": MEMORY_BYTES, "spill_directory": str(tmp_path)}
    starts = []
    with ThreadPoolExecutor(1) as threads:
        with running_gateway(served, **limits) as small:
            running = threads.submit(library.sql, query, gateway=small.url)
            wait_for(lambda: starts.extend(spilled(tmp_path)) or starts)
        wait_for(lambda: not spill_files(tmp_path))
        assert not list(tmp_path.iterdir())
        assert running.exception()
    assert not any(SECRET.encode() in start for start in starts)
    # DuckDB may compress a block, but would leave the hexadecimal digits of the hashes.
    assert not any(re.search(rb"[0-9a-f]{24}", start) for start in starts)


def test_a_sort_spills_and_gives_the_disk_back(small, library, tmp_path):
    count = MEMORY_BYTES // TEXT_BYTES
    rows = f"(SELECT n, s FROM ({WIDE} LIMIT {count}) ORDER BY s)"
    found = library.sql(f"SELECT s[:8] AS start FROM {rows}", gateway=small.url)["start"]
    hashes = (hashlib.md5(str(it).encode()).hexdigest()[:8] for it in range(count))
    assert found.to_pylist() == sorted(hashes)
    assert [it.stat().st_size for it in spill_files(tmp_path)] == [0]


def test_the_room_on_disk_is_limited(served, library, tmp_path):
    for spill_bytes, reason in ((1 << 20, "at most 1 MiB"), (0, "this gateway cannot spill")):
        limits = {"memory_bytes": MEMORY_BYTES, "spill_directory": str(tmp_path)}
        with (
            running_gateway(served, spill_bytes=spill_bytes, **limits) as small,
            pytest.raises(QuotaExceeded, match=f"{reason}.*Spark or Daft"),
        ):
            library.sql(f"SELECT * FROM {WIDE} ORDER BY s", gateway=small.url)


@pytest.mark.full
def test_long_documents_pass_through_the_default_memory(gateway, library, volume):
    rows = "SELECT n, repeat(md5(n::text), 3200) AS s FROM range(17000) r(n)"
    created = library.sql(f"CREATE TABLE t AS {rows}", volume=volume.name, gateway=gateway.url)
    assert created[0][0].as_py() == 17_000
