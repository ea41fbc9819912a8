"""Statements that need more than their memory."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from holdfast.errors import QuotaExceeded
from tests.support.datanode.waiting import wait_for
from tests.support.sql.serving import put_parquet, rows, running_gateway

MEMORY_BYTES = 256 << 20
TEXT_BYTES = 256
ROW_COUNT = 4 * MEMORY_BYTES // TEXT_BYTES
SECRET = "what only the tenant may read"
WIDE = (
    f"(SELECT value * 7919 % {ROW_COUNT} AS n, "
    f"rpad(md5(CAST(value AS TEXT)), {TEXT_BYTES}, '{SECRET}') AS s FROM range({ROW_COUNT}))"
)
"""Four times the memory."""


@pytest.fixture
def small(served, tmp_path):
    with running_gateway(served, memory_bytes=MEMORY_BYTES, spill_directory=str(tmp_path)) as it:
        yield it
    assert not list(tmp_path.iterdir())


def spilled(folder):
    """Returns the starts of the files that have some length, and are still there."""
    found = []
    with suppress(OSError):
        for path in folder.glob("*/spill/*/*"):
            with path.open("rb") as file:
                found.append(file.read(1 << 20))
    return [start for start in found if len(start) > 100_000]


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
    query = f"SELECT value AS n, repeat(lpad(value::text, 32), 256) AS s FROM range({count})"
    options = {"volume": volume.name, "gateway": small.url}
    put_parquet(volume, "ids.parquet", {"n": [it * 7919 % count for it in range(count)]})
    library.sql("CREATE TABLE t (n BIGINT, s TEXT)", **options)
    ids = f"'holdfast://{volume.name}/ids.parquet'"
    joined = f"SELECT a.n, s FROM ({query}) a JOIN {ids} b ON a.n = b.n ORDER BY s"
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
    library.sql(f"CREATE TABLE t AS SELECT value AS n, '' AS s FROM range(-5, {count})", **options)
    merge = (
        f"MERGE INTO t USING (SELECT n + 5 AS n, s FROM {WIDE} WHERE n < {count}) u ON t.n = u.n "
        "WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
    )
    assert rows(library.sql(merge, **options)) == [(count,)]
    found = library.sql("SELECT count(*), count(DISTINCT n), sum(length(s)) FROM t", **options)
    assert rows(found) == [(count + 10, count + 10, count * TEXT_BYTES)]


def test_spilled_rows_are_encrypted_and_go_with_a_killed_worker(served, library, tmp_path):
    query = f"SELECT md5(CAST(value AS TEXT)) || '{SECRET}' FROM range(1000000000) ORDER BY 1"
    limits = {"memory_bytes": MEMORY_BYTES, "spill_directory": str(tmp_path)}
    starts = []
    with ThreadPoolExecutor(1) as threads:
        with running_gateway(served, **limits) as small:
            running = threads.submit(library.sql, query, gateway=small.url)
            wait_for(lambda: starts.extend(spilled(tmp_path)) or starts)
        assert not list(tmp_path.iterdir())
        assert running.exception()
    assert not any(SECRET.encode() in start for start in starts)


@pytest.mark.full
def test_a_stop_waits_for_the_removal_of_files_that_has_begun(served, tmp_path):
    (folder := tmp_path / "left").mkdir()
    (folder / "file").touch()
    for number in range(30_000):
        (folder / str(number)).hardlink_to(folder / "file")
    with (folder / "file").open() as file, running_gateway(served, spill_directory=str(tmp_path)):
        folder.rename(tmp_path / "holdfast-private-of-a-killed-worker")
        wait_for(lambda: os.fstat(file.fileno()).st_nlink < 30_000)
    assert not list(tmp_path.iterdir())


def test_the_room_on_disk_is_limited(served, library, tmp_path):
    for spill_bytes, reason in ((1 << 20, "at most 1 MiB"), (0, "this gateway cannot spill")):
        limits = {"memory_bytes": MEMORY_BYTES, "spill_directory": str(tmp_path)}
        with (
            running_gateway(served, spill_bytes=spill_bytes, **limits) as small,
            pytest.raises(QuotaExceeded, match=f"{reason}.*Spark or Daft"),
        ):
            library.sql(f"SELECT * FROM {WIDE} ORDER BY s", gateway=small.url)
