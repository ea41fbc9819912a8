"""Strings that a table's property marks as JSON text have the type JSON in SQL."""

import json

import duckdb
import pyarrow as pa
import pytest

from holdfast.errors import InvalidArgument
from holdfast_gateways.tables import Warehouse
from tests.support.iceberg.small_files import delete_positions

MESSAGES = [{"role": "user", "content": [{"text": "Hi"}]}, {"role": "bot", "content": "Yes?"}]


@pytest.fixture
def load(volume):
    return lambda name="t": Warehouse(volume).load_table(f"default.{name}")


@pytest.fixture
def chats(sql):
    sql(
        "CREATE TABLE t (n INT, status JSON, messages STRUCT(role TEXT, content JSON)[], "
        "attributes MAP(TEXT, JSON), tags MAP(TEXT, TEXT))"
    )
    messages = [{"role": it["role"], "content": json.dumps(it["content"])} for it in MESSAGES]
    sql(
        """INSERT INTO t VALUES (1, '"ok"', ?, MAP {'seed': '7'}, MAP {'a': 'b'}),
        (2, 'NaN', NULL, NULL, NULL)""",
        messages,
    )


def marked(table):
    ids = table.properties["holdfast.json-fields"].split(",")
    return {table.schema().find_column_name(int(it)) for it in ids} - {None}


@pytest.mark.parametrize("has_deletes", [False, True])
def test_queries_see_json_at_any_depth(chats, sql, load, volume, has_deletes):
    assert marked(load()) == {"status", "messages.element.content", "attributes.value"}
    if has_deletes:
        delete_positions(
            table := load(), [(next(iter(table.scan().plan_files())).file.file_path, 1)]
        )
    assert sql(
        "SELECT status, status ->> '$', messages[1].content[0].text ->> '$', "
        "attributes['seed']::BIGINT, tags['a'] FROM t WHERE status ->> '$' = 'ok'"
    ) == [('"ok"', "ok", "Hi", 7, "b")]
    assert sql("""SELECT n FROM t WHERE status = '"ok"'""") == [(1,)]
    with pytest.raises(InvalidArgument, match=r"COLUMN ->> '\$'"):
        sql("SELECT n FROM t WHERE status = 'ok'")
    [(text,)] = sql("SELECT to_json(messages) FROM t WHERE n = 1")
    assert json.loads(text) == MESSAGES
    sql("COPY (SELECT status, messages FROM t WHERE n = 1) TO 'holdfast://./a.jsonl'")
    assert json.loads(volume.get("a.jsonl")) == {"status": "ok", "messages": MESSAGES}
    sql("COPY (SELECT status FROM t WHERE n = 1) TO 'holdfast://./a.csv'")
    assert volume.get("a.csv") == b'"status"\n"""ok"""\n'


def test_new_columns_are_marked(chats, sql, load, library, volume):
    sql("CREATE TABLE u AS SELECT messages, status ->> '$' AS plain, 0.5 AS half FROM t")
    sql("ALTER TABLE u ADD COLUMNS IF NOT EXISTS (plain JSON, more JSON[])")
    assert marked(load("u")) == {"messages.element.content", "more.element"}
    before = load("u").current_snapshot().snapshot_id
    sql("CREATE OR REPLACE TABLE u AS SELECT 1 AS messages, to_json(plain) AS plain FROM u")
    assert marked(load("u")) == {"plain"}
    assert sql(f"SELECT DISTINCT typeof(messages[1].content) FROM u VERSION AS OF {before}") == [
        ("JSON",)
    ]
    assert "json" not in str(library.sql("SELECT * FROM t", volume=volume.name).schema)
    with pytest.raises(InvalidArgument, match="from JSON to string"):
        sql("ALTER TABLE u ALTER plain TYPE TEXT")


@pytest.mark.parametrize("text", ["ok", "[1,]", '"\\ud83d"'])
def test_invalid_json_is_not_stored(chats, sql, adbc, text):
    for statement in (
        "INSERT INTO t (status) VALUES (?)",
        "UPDATE t SET attributes = MAP {'a': ?}",
        "INSERT INTO t (messages) SELECT [{role: 'user', content: ?}]",
    ):
        with pytest.raises(InvalidArgument, match="JSON"):
            sql(statement, text)
    with pytest.raises(adbc.connection.Error, match="not valid JSON"):
        adbc.adbc_ingest("t", pa.table({"messages": [[{"content": text}]]}), "append")
    adbc.adbc_ingest("t", pa.table({"status": ["[1]"]}), "append")
    sql("UPDATE t SET n = 5 WHERE n = 1")
    assert sql("SELECT status FROM t ORDER BY n") == [("NaN",), ('"ok"',), ("[1]",)]


def test_an_export_to_parquet_keeps_json(chats, sql, volume, tmp_path):
    sql(f"COPY (SELECT messages FROM t WHERE n = 1) TO 'holdfast://{volume.name}/out.parquet'")
    (path := tmp_path / "out.parquet").write_bytes(volume.get("out.parquet"))
    with duckdb.connect() as engine:
        [(text,)] = engine.sql(f"SELECT to_json(messages) FROM '{path}'").fetchall()
    assert json.loads(text) == MESSAGES
    [(text,)] = sql(f"SELECT to_json(messages) FROM 'holdfast://{volume.name}/out.parquet'")
    assert json.loads(text) == MESSAGES
    sql(f"COPY (SELECT [{{'content': 'x'}}] AS messages) TO 'holdfast://{volume.name}/o2.parquet'")
    both = sql(f"SELECT messages[-1].content FROM 'holdfast://{volume.name}/o*.parquet' ORDER BY 1")
    assert both == [('"Yes?"',), ("x",)]
