"""Where the gateway edits a statement's text, the answer stays that of plain DuckDB."""

from decimal import Decimal

import duckdb
import pyarrow as pa
import pytest

from holdfast.errors import InvalidArgument, Unsupported
from holdfast_gateways.tables import Warehouse

ROWS = "SELECT * FROM (VALUES (1, NULL), (2, 5), (3, 5)) v(id, x)"


def test_answers_equal_those_of_duckdb(sql):
    sql(f"CREATE TABLE t AS {ROWS}")
    with duckdb.connect() as duck:
        duck.execute(f"CREATE TABLE t AS {ROWS}")
        for query, *parameters in [
            ["SELECT ['1', 'true']::JSON, MAP {'a': 1}::JSON, DATE '2026-01-01'::JSON"],
            ["SELECT TRY_CAST({a: 1, b: 'x'} AS JSON), TRY_CAST('{' AS JSON), '[1]'::JSON"],
            ["""SELECT ('{"userId": 1}'::JSON).userId, ({Ab: 2}).aB, T.ID FROM t WHERE id = 1"""],
            ["SELECT count(*) FROM t -- a comment\rWHERE id = 1"],
            ["SELECT id FROM t WHERE id IN ? ORDER BY id", [1, 3]],
            ["SELECT ?, ?, ?", Decimal("0.00000012"), 1e-300, float("-inf")],
            [
                "WITH RECURSIVE t AS (SELECT id FROM t WHERE id = 1 UNION ALL "
                "SELECT id + 5 FROM t WHERE id < 9) SELECT * FROM t ORDER BY id"
            ],
        ]:
            assert sql(query, *parameters) == duck.execute(query, parameters).fetchall(), query
    assert sql("SELECT X'22'::TEXT, X'5B315D'::JSON, json_get({a: 'x'}, 'a')") == [
        ('"', "[1]", "x")
    ]


def test_a_change_sees_nothing_but_what_the_user_meant(sql):
    sql(f"CREATE TABLE t AS {ROWS}")
    assert sql("DELETE FROM t WHERE id = 1 -- a comment\rAND x = 5") == [(0,)]
    with pytest.raises(InvalidArgument, match="two places"):
        sql("DELETE FROM t WHERE id = 2 /* old: /* why */ OR true -- */")
    for statement in ("DELETE FROM t WHERE COLUMNS(*) > 0", "UPDATE t SET x = len(to_json(t))"):
        with pytest.raises(Unsupported, match="name the columns"):
            sql(statement)
    assert sql("SELECT count(*) /* of 'holdfast://a/*.csv' */ FROM t") == [(3,)]
    sql("CREATE TABLE u (id INT, whole TEXT)")
    merge = "MERGE INTO u USING t ON t.id = u.id WHEN NOT MATCHED THEN INSERT VALUES "
    with pytest.raises(InvalidArgument, match="aggregate"):
        sql(merge + "(max(id), NULL)")
    sql(merge + "(id, to_json(t))")
    assert sql("SELECT whole FROM u WHERE id = 2") == [('{"id":2,"x":5}',)]


def test_the_extremes_of_a_type_are_bounds_like_any_other(sql):
    row = "DATE '2020-01-01' AS d, TIMESTAMP '2020-01-01' AS at, 5 AS n, 5::BIGINT AS big"
    parts = "month(d), year(at), truncate(10, n), truncate(10, big)"
    sql(f"CREATE TABLE t PARTITIONED BY ({parts}) AS SELECT {row}")
    for column, least, most in [
        ("d", "'0001-01-01'", "'9999-12-31'"),
        ("at", "'0001-01-01'", "'9999-12-31 23:59:59.999999'"),
        ("n", -(2**31), 2**31 - 1),
        ("big", -(2**63), 2**63 - 1),
    ]:
        for condition in (f">= {least}", f"> {least}", f"<= {most}", f"< {most}"):
            assert sql(f"SELECT count(*) FROM t WHERE {column} {condition}") == [(1,)], condition


def test_fields_whose_names_differ_only_in_case_are_kept_apart(sql, volume):
    volume.put("a.jsonl", b'{"h": {"x": 1}}\n{"h": {"X": 2}}\n')
    (warehouse := Warehouse(volume)).create_namespace("default")
    stored = pa.table({"h": [{"x": 1}, {"X": 2}]})
    warehouse.create_table("default.t", stored.schema).append(stored)
    for source in ("t", "'holdfast://./a.jsonl'"):
        assert sql(f"SELECT h.x, h.x_1 FROM {source} ORDER BY 1") == [(1, None), (None, 2)]
    sql("INSERT INTO t SELECT * FROM t")
    found = warehouse.load_table("default.t").scan().to_arrow()
    assert sorted(found.to_pylist(), key=repr) == sorted(stored.to_pylist() * 2, key=repr)
