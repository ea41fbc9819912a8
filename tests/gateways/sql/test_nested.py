"""Lists, structs and JSON give the same answers in tables, topics and files."""

import base64
import json
import random

import pyarrow as pa
import pytest

from holdfast import SqlStats
from holdfast.errors import InvalidArgument
from holdfast_gateways.tables import Warehouse
from tests.support.sql.serving import put_parquet


def chat(number, day, tokens, *roles):
    messages = [{"role": it, "content": f"{it} é{at}"} for at, it in enumerate(roles)]
    usage = {"model": "ab"[number % 2], "tokens": tokens}
    return {"id": number, "day": day, "usage": usage, "messages": messages}


CHATS = [
    chat(1, "2026-01-01", 10, "system", "user", "assistant"),
    chat(2, "2026-01-04", 30, "user", "assistant", "user"),
    chat(3, "2026-01-09", 20),
]
SHAPE = {
    "id": "BIGINT",
    "day": "VARCHAR",
    "usage": {"model": "VARCHAR", "tokens": "BIGINT"},
    "messages": [{"role": "VARCHAR", "content": "VARCHAR"}],
}
ANSWERS = {
    "SELECT count(*) FROM t CROSS JOIN unnest(messages) AS u (m) WHERE m.role = 'user'": [(3,)],
    "SELECT messages[1].role FROM t ORDER BY id": [("system",), ("user",), (None,)],
    "SELECT usage.* FROM t WHERE id = 2": [("a", 30)],
    "SELECT len(list_filter(messages, lambda m: m.role = 'user')) FROM t ORDER BY id": [
        *zip((1, 2, 0))
    ],
    "SELECT to_json(usage) FROM t WHERE id = 1": [('{"model":"b","tokens":10}',)],
    "SELECT to_json(t)->>'$.messages[1].content' FROM t WHERE id = 1": [("user é1",)],
    "SELECT arg_max(id, usage.tokens), count_if(usage.tokens > 10) FROM t": [(2, 2)],
    "SELECT date_diff('day', min(day)::date, max(day)::date) FROM t": [(8,)],
    "PIVOT (SELECT usage.* FROM t) ON model USING sum(tokens)": [(30, 30)],
    "FROM (SELECT usage.* FROM t) PIVOT (max(tokens) FOR model IN ('b'))": [(20,)],
    "SELECT id FROM t QUALIFY rank() OVER (PARTITION BY usage.model ORDER BY id) = 2": [(3,)],
    "SELECT array_agg(m.role ORDER BY n) FROM t, unnest(messages) WITH ORDINALITY u (m, n) "
    "WHERE id = 1": [(["system", "user", "assistant"],)],
    "SELECT count(*) FROM (SELECT DISTINCT id, unnest(roles) FROM (SELECT id, array_agg(m.role) "
    "AS roles FROM t, unnest(messages) u (m) GROUP BY id))": [(5,)],
}


@pytest.fixture(params=["table", "topic", "parquet", "jsonl"])
def source(request, sql, library, volume):
    put_parquet(volume, "chats.parquet", pa.Table.from_pylist(CHATS))
    lines = [json.dumps(it, ensure_ascii=False).encode() for it in CHATS]
    volume.put("chats.jsonl", b"\n".join(lines))
    if request.param == "table":
        sql("CREATE TABLE chats AS SELECT * FROM 'holdfast://./chats.parquet'")
        yield "chats"
    elif request.param == "topic":
        topic = library.topic(volume.name, create=True)
        for line in lines:
            topic.produce(line)
        record = f"from_json(CAST(value AS JSON), '{json.dumps(SHAPE)}')"
        yield f'(SELECT unnest({record}) FROM topics."{topic.name}")'
        library.delete_topic(topic.name)
    else:
        yield f"'holdfast://./chats.{request.param}'"


def test_the_usual_ways_to_query_chats(sql, source):
    for query, expected in ANSWERS.items():
        assert sql(f"WITH t AS (SELECT * FROM {source}) {query}") == expected, query


def test_json_get_takes_each_usual_form_of_a_path(sql):
    fields = {"user": {"id": 7}, "tags": ["é"], "service.name": "agent", "$ref": 1, "a/b": {"0": 2}}
    for path, expected in {
        **dict.fromkeys(("user.id", "$.user.id"), "7"),
        **dict.fromkeys(("tags.0", "tags[0]", "$.tags[0]"), "é"),
        **dict.fromkeys(('"service.name"', '$."service.name"'), "agent"),
        "$ref": "1",
        "a/b.0": "2",
        "user.name": None,
        "tags.1": None,
    }.items():
        assert sql("SELECT json_get(?, ?)", json.dumps(fields), path) == [(expected,)], path
    assert sql("SELECT json_get('{', 'a'), json_get(?, 'a')", b"\xff") == [(None, None)]
    assert sql("SELECT json_get(max(j), (SELECT 'a')) FROM (SELECT '{\"a\": 1}' AS j)") == [("1",)]


def test_one_field_is_read_alone_also_after_the_struct_has_gained_one(sql, volume):
    draw = random.Random(0)
    calls = [{"tokens": n, "prompt": base64.b64encode(draw.randbytes(6000))} for n in range(500)]
    size = put_parquet(volume, "calls.parquet", {"request": calls})
    sql("CREATE TABLE calls AS SELECT * FROM 'holdfast://./calls.parquet'")
    with Warehouse(volume).load_table("default.calls").update_schema() as update:
        update.union_by_name(pa.schema({"request": pa.struct({"cached": pa.int64()})}))
    for rows in ("500 AS n, 0 AS cached", "501, 1"):
        stats = SqlStats()
        query = "SELECT count(request.tokens), count(request.cached) FROM calls"
        assert sql(query, stats=stats) == sql(f"SELECT {rows}")
        assert stats.scanned_bytes < size / 20
        sql("INSERT INTO calls VALUES ({tokens: 1, prompt: 'a', cached: 1})")


def test_nested_fields_keep_their_values_when_they_swap_names(sql, volume):
    sql("CREATE TABLE t AS SELECT {a: 1, b: 2} AS s, [{a: 1, b: 2}] AS many")
    table = Warehouse(volume).load_table("default.t")
    for old, new in ("ac", "ba", "cb"):
        with table.update_schema() as update:
            update.rename_column(f"s.{old}", new).rename_column(f"many.element.{old}", new)
    assert sql("SELECT s.a, s.b, many[1].a FROM t") == [(2, 1, 2)]


def test_columns_whose_names_differ_only_in_case_are_kept_apart(sql, volume):
    (warehouse := Warehouse(volume)).create_namespace("default")
    stored = pa.table({"id": [1, 2], "ID": [10, 20], "n": [0, 0]})
    warehouse.create_table("default.t", stored.schema).append(stored)
    assert sql("UPDATE t SET n = id_1 WHERE id = 1") == [(1,)]
    assert sql("SELECT * FROM t ORDER BY id") == [(1, 10, 10), (2, 20, 0)]
    with pytest.raises(InvalidArgument, match='write "ID_1" for "ID"'):
        sql('SELECT "ID" FROM t')


def test_an_error_names_the_mistake_and_nothing_of_the_gateway(sql):
    sql("CREATE TABLE t AS SELECT 'a' AS name, {x: 1} AS s")
    for statement, mistake in {
        "SELECT nam FROM t": 'column "nam" not found',
        "SELECT s.y FROM t": '"y"',
        "SELECT CAST(name AS INT) FROM t": "'a'",
        "SELECT upper(s) FROM t": r"upper\(STRUCT",
        "SELECT to_char(now(), 'Y')": "to_char does not exist",
        "SELECT name, count(*) FROM t": "GROUP BY",
        "SELECT name FROM t WHERE order = 1": "double quotes",
        "UPDATE t SET name = nam": '"nam"',
        "DELETE FROM t WHERE name::text > 1 / 0": "VARCHAR|zero",
    }.items():
        with pytest.raises(InvalidArgument, match=mistake) as raised:
            sql(statement)
        assert not {"#", "\n"} & set(raised.value.message), raised.value.message
        assert len(raised.value.message) < 300
