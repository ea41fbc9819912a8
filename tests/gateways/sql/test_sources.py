"""Parquet files, the catalog of files, the audit log, topics and vectors."""

import numpy as np
import pytest

from holdfast import Record, SqlStats
from holdfast.errors import InvalidArgument, NotFound
from tests.support.sql.serving import put_parquet


def test_patterns_snapshots_and_links(sql, volume):
    for number, path in enumerate(["a/1.parquet", "a/2 ü%.parquet", "a/b/3.parquet"]):
        put_parquet(volume, path, {"n": [number], "s": ["x"]})
    volume.symlink("b/3.parquet", "a/link.parquet")
    volume.snapshot("s")
    volume.delete("a/1.parquet")
    assert sql("SELECT n, s FROM 'holdfast://./a/*.parquet' ORDER BY n") == [(1, "x"), (2, "x")]
    assert sql(f"SELECT count(*) FROM 'holdfast://{volume.name}@s/**/*.parquet'") == [(4,)]
    assert sql("SELECT n FROM 'holdfast://./a/b/3.parquet' UNION ALL SELECT 1.5 ORDER BY 1") == [
        (1.5,),
        (2.0,),
    ]
    with pytest.raises(NotFound, match=r"no file in volume .* matches b/\*"):
        sql("SELECT * FROM 'holdfast://./b/*'")
    for content in (b"", b"this is no Parquet file"):
        volume.put("a/broken.parquet", content)
        with pytest.raises(InvalidArgument, match=r"a/broken\.parquet"):
            sql("SELECT * FROM 'holdfast://./a/*.parquet'")


def test_only_needed_row_groups_and_columns_are_read(sql, volume):
    noise = np.random.default_rng(1).random((8, 200_000))
    columns = {"id": np.arange(200_000), **{f"c{n}": each for n, each in enumerate(noise)}}
    size = put_parquet(volume, "t.parquet", columns, row_group_size=20_000, use_dictionary=False)
    for statement, expected, share in (
        ("SELECT max(c1 + 0) FROM {}", noise[1].max(), 0.3),
        ("SELECT c7 FROM {} WHERE id = 5 AND c0 + c1 + c2 + c3 + c4 > 0", noise[7, 5], 0.25),
    ):
        stats = SqlStats()
        assert sql(statement.format("'holdfast://./t.parquet'"), stats=stats) == [(expected,)]
        assert 0 < stats.scanned_bytes < share * size
        assert stats.returned_bytes < 2000
    stats = SqlStats()
    assert 0 < len(sql("SELECT * FROM 'holdfast://./t.parquet'", max_bytes=1000, stats=stats)) < 1e5
    assert stats.is_truncated


def test_the_catalog_of_files_shows_what_the_key_may_list(sql, volume, limited):
    entry = volume.put("pub/a", b"abc", metadata={"lang": "en"})
    volume.put("private/b", b"")
    found = sql(
        "SELECT path, size, metadata['lang'], epoch_ns(mtime) FROM system.files "
        "WHERE volume = ? AND path LIKE 'pu%'",
        volume.name,
    )
    assert found == [("pub/a", 3, "en", entry.mtime_ns)]
    client = limited(volumes=[volume.name], prefixes=["pub/", "pub/a*"])
    assert sql("SELECT path FROM system.files", client=client) == [("pub/a",)]
    assert sql("SELECT path FROM system.files WHERE path = 'private/b'", client=client) == []
    client = limited(rules=[f"list volume={volume.name} prefix=private/", "read,write"])
    assert sql("SELECT path FROM system.files", client=client) == [("private/b",)]


def test_the_audit_log_shows_queries_and_can_be_queried(sql, library):
    volume = library.volume("sql-audited", create=True, audit="all")
    volume.put("a.csv", b"n\n1\n")
    sql("SELECT * FROM 'holdfast://sql-audited/a.csv'")
    found = sql(
        "SELECT DISTINCT category, path, protocol, address FROM system.audit WHERE path <> '' AND "
        "volume = 'sql-audited' AND time > now() - INTERVAL '1 hour' ORDER BY 1"
    )
    assert found == [
        ("read", "a.csv", "sql", "127.0.0.1"),
        ("write", "a.csv", "native", "127.0.0.1"),
    ]


def test_topics(sql, library):
    topic = library.topic("sql.events", create=True, partitions=2)
    values = [b'{"user": {"id": 7}}', b"not json", None]
    topic.produce_many(Record(it, b"k", [("h", b"v")], partition=1) for it in values)
    source = 'FROM topics."sql.events"'
    found = sql(f"SELECT json_get(CAST(value AS TEXT), 'user.id') {source} ORDER BY \"offset\"")
    assert found == [("7",), (None,), (None,)]
    found = sql(f'SELECT value, headers {source} WHERE partition = 1 AND "offset" = 1')
    assert found == [(b"not json", [{"key": "h", "value": b"v"}])]
    assert sql(f"SELECT count(*) {source} WHERE value NOT IN ('a', 'b', 'c', 'd')") == [(2,)]
    library.delete_topic("sql.events")


def test_vector_search_joins_with_tables(sql, library, volume):
    index = library.vector_index(volume.name, "docs", create=True, dimension=2)
    index.put(["a", "b", "c"], [[1, 0], [1, 1], [0, 1]], [{"n": 1}, {"n": 2}, {"n": 3}])
    found = sql(f"SELECT key FROM vector_search('{volume.name}', 'docs', [0, 1], 2)")
    assert found == [("c",), ("b",)]
    found = sql(
        "SELECT json_get(metadata, 'n'), title FROM vector_search(?, 'docs', ?, 1, ?) "
        "JOIN (VALUES ('b', 'Bee')) AS t(key, title) USING (key)",
        *(volume.name, [1.0, 0.0], '{"n": {"$gt": 1}}'),
    )
    assert found == [("2", "Bee")]
    with pytest.raises(InvalidArgument, match="dimension"):
        sql(f"SELECT * FROM vector_search('{volume.name}', 'docs', [1])")
