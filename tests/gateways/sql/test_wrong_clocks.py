"""Time filters and time travel, after a writer has given a wrong time."""

import datetime as dt
import struct
import time
from functools import partial
from types import SimpleNamespace

import pyarrow as pa
import pytest
from pyiceberg.table.snapshots import Snapshot
from pyiceberg.table.update import snapshot as producers

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.tables import Warehouse, warehouse
from holdfast_kvstore.streams.batches import seal
from tests.support.iceberg.clients import connect, own_catalog

DAY_MS = 86_400_000


def moment():
    """Returns a time whose millisecond no commit shares, before or after the call."""
    for _ in range(2):
        now = dt.datetime.now(dt.UTC)
        later = now + dt.timedelta(milliseconds=1)
        wait_for("the next millisecond", lambda end=later: dt.datetime.now(dt.UTC) > end, 60)
    return now


def check_history(sql, moments):
    """Checks a table that has gained one row between each two moments."""
    times = [it for (it,) in sql('SELECT committed_at FROM "t$snapshots"')]
    for count, committed in enumerate(times, 1):
        assert moments[count - 1] < committed < moments[count]
        for at in (committed, moments[count]):
            assert sql("SELECT count(*) FROM t TIMESTAMP AS OF ?", at) == [(count,)]
    assert len(times) == len(moments) - 1


@pytest.mark.parametrize("days", [-30, 30])
@pytest.mark.parametrize("owner", ["client", "catalog"])
def test_a_commit_gets_the_time_of_the_cluster(served, sql, volume, monkeypatch, owner, days):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    moments, wrong_ms = [moment()], time.time_ns() // 10**6 + days * DAY_MS
    sql("CREATE TABLE t AS SELECT CAST(1 AS BIGINT) AS n")
    moments.append(moment())
    with own_catalog(served) as url, connect(url, volume.name, token=served.key) as catalog:
        with monkeypatch.context() as patch:
            patch.setattr(producers, "Snapshot", partial(Snapshot, timestamp_ms=wrong_ms))
            if owner == "catalog":
                patch.setattr(warehouse, "time", SimpleNamespace(time_ns=lambda: wrong_ms * 10**6))
            catalog.load_table("default.t").append(pa.table({"n": [2]}))
        moments.append(moment())
    sql("INSERT INTO t VALUES (3)")
    check_history(sql, [*moments, moment()])


def test_a_time_in_the_future_does_not_hold_up_later_commits(sql, volume):
    sql("CREATE TABLE t AS SELECT 1 AS n")
    table = Warehouse(volume).load_table("default.t")
    path = table.io.path_of(table.metadata_location)
    right_ms = table.current_snapshot().timestamp_ms
    volume.put(path, volume.get(path).replace(b"%d" % right_ms, b"%d" % (right_ms + DAY_MS)))
    sql("INSERT INTO t VALUES (2)")
    between = moment()
    sql("INSERT INTO t VALUES (3)")
    assert sql("SELECT count(*) FROM t TIMESTAMP AS OF ?", between) == [(2,)]
    times = [it.timestamp_ms for it in table.refresh().history()]
    assert times == sorted(times)


def test_a_large_batch_that_understates_its_newest_time_is_found(sql, library, volume):
    now_ms = time.time_ns() // 10**6
    records = [holdfast.Record(bytes(1 << 20), timestamp_ms=now_ms - it) for it in (DAY_MS, 0)]
    batch = bytearray(holdfast.encode_batch(records, compression="zstd"))
    struct.pack_into(">q", batch, 35, now_ms - DAY_MS)
    seal(batch)
    library.topic(volume.name, create=True)
    library.streams.append([(volume.name, 0, bytes(batch))])
    recent = "timestamp > now() - INTERVAL '1 hour'"
    assert sql(f'SELECT count(*) FROM topics."{volume.name}" WHERE {recent}') == [(1,)]
    library.delete_topic(volume.name)
