"""ALTER TABLE ... ADD COLUMN."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast.errors import AlreadyExists, InvalidArgument, NotFound, PermissionDenied, Unsupported
from holdfast_gateways.tables import Warehouse
from tests.support.sql.serving import rows


def table_of(volume):
    return Warehouse(volume).load_table("default.t")


def test_old_rows_have_nulls_through_changes_and_compaction(sql, volume):
    sql("CREATE TABLE t AS SELECT range AS id FROM range(2)")
    first = table_of(volume).current_snapshot().snapshot_id
    for number in (2, 4, 6):
        sql("INSERT INTO t VALUES (?), (?)", number, number + 1)
    assert sql("ALTER TABLE t ADD COLUMN Note TEXT COMMENT 'free text'") == [(0,)]
    assert table_of(volume).schema().find_field("note").doc == "free text"
    assert sql("SELECT count(*) FROM t WHERE note IS NULL") == [(8,)]
    assert sql("UPDATE t SET note = 'a' WHERE id = 0") == [(1,)]
    assert sql("DELETE FROM t WHERE note IS NULL AND id IN (0, 2) OR note = 'b'") == [(1,)]
    merge = "MERGE INTO t USING (SELECT 4 AS id, 'b' AS note) s ON t.id = s.id WHEN MATCHED THEN"
    assert sql(f"{merge} UPDATE SET *") == [(1,)]
    assert sql("OPTIMIZE t") == [(4,)]
    expected = [(0, "a"), (1, None), (3, None), (4, "b"), (5, None), (6, None), (7, None)]
    assert sql("SELECT * FROM t ORDER BY id") == expected
    assert sorted(rows(table_of(volume).scan().to_arrow())) == expected
    assert sql(f"SELECT * FROM t VERSION AS OF {first} ORDER BY id") == [(0,), (1,)]
    sql(f"RESTORE TABLE t TO VERSION AS OF {first}")
    assert sql("SELECT * FROM t ORDER BY id") == [(0, None), (1, None)]


def test_the_forms_and_types(sql, volume):
    sql("CREATE TABLE t AS SELECT CAST(1 AS BIGINT) AS id")
    sql("ALTER TABLE t ADD price DECIMAL(9, 2)")
    sql('ALTER TABLE t ADD COLUMNS (u UUID, "a.B" TIMESTAMPTZ, point STRUCT<x INT, y INT>)')
    sql("ALTER TABLE t ADD COLUMNS IF NOT EXISTS (id TEXT, tags TEXT[])")
    version = table_of(volume).metadata_location
    sql("ALTER TABLE t ADD COLUMN IF NOT EXISTS price INT")
    table = table_of(volume)
    assert table.metadata_location == version
    assert [(it.name, str(it.field_type).partition("<")[0]) for it in table.schema().fields] == [
        *(("id", "long"), ("price", "decimal(9, 2)"), ("u", "uuid"), ("a.B", "timestamptz")),
        *(("point", "struct"), ("tags", "list")),
    ]
    sql("INSERT INTO t (id, point, tags) VALUES (2, {x: 3, y: 4}, ['a'])")
    assert sql("SELECT point.y, tags FROM t ORDER BY id") == [(None, None), (4, ["a"])]
    assert min(rows(table.refresh().scan().to_arrow())) == (1, *[None] * 5)


def test_other_changes_of_columns_are_refused(sql, volume, limited):
    sql("CREATE TABLE t (id INT)")
    for change, reason in {
        "ADD COLUMN n INT NOT NULL": "but not NOT NULL",
        "ADD COLUMN n INT DEFAULT 1": "ADD COLUMN .* but not DEFAULT",
        "ADD COLUMN n INT AFTER id": "but not AFTER",
        "ADD COLUMN id.n INT": "nested field",
        "ADD COLUMN n INT, ADD COLUMN m INT": r"ADD COLUMNS \(",
        'ADD COLUMN "#file" INT': "start with #",
        "ADD COLUMN n": "type",
        "ADD COLUMN n INTERVAL": "interval",
        "ADD COLUMNS (n INT, n INT)": "name n",
        "ADD COLUMNS ()": "name",
        "ADD COLUMN": "too early",
        "ADD PARTITION FIELD id": "not supported",
        "ADD PRIMARY KEY (id)": "not supported",
        "RENAME TO n": "at RENAME, where ADD, .* pyiceberg or Spark",
    }.items():
        with pytest.raises((InvalidArgument, Unsupported), match=reason):
            sql(f"ALTER TABLE t {change}")
    with pytest.raises(AlreadyExists, match="column 'id'"):
        sql("ALTER TABLE t ADD COLUMNS (n INT, ID INT)")
    with pytest.raises(NotFound):
        sql("ALTER TABLE missing ADD COLUMN IF NOT EXISTS n INT")
    with pytest.raises(PermissionDenied):
        sql("ALTER TABLE t ADD n INT", client=limited(actions=["read", "list"]))
    assert table_of(volume).schema().column_names == ["id"]


def test_concurrent_additions_are_all_kept(sql, volume):
    sql("CREATE TABLE t (id INT)")
    with ThreadPoolExecutor(3) as threads:
        list(threads.map(sql, [f"ALTER TABLE t ADD IF NOT EXISTS {it} INT" for it in "aabcde"]))
    assert sorted(table_of(volume).schema().column_names) == [*"abcde", "id"]
