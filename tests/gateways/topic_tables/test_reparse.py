"""Error rows are counted, and are parsed again after the table has been corrected."""

import json

import pyarrow as pa
from pyiceberg import types as t

from holdfast_gateways.tables import maintain_table
from holdfast_gateways.tables.topics import reparsing
from holdfast_gateways.tables.topics.columns import RECORD_SCHEMA
from holdfast_gateways.tables.topics.retyping import change_type
from tests.support.streams.tables import TopicTable


def test_the_count_follows_appends_compaction_and_deletes(pair):
    pair.declare(pa.schema({"n": pa.int64(), "id": pa.int64()}))
    for number in range(3):
        pair.produce({"n": "x", "id": number}, {"n": 1, "id": 9})
        assert pair.write()["error_rows"] == number + 1
    maintain_table(pair.warehouse, ("db", "events"))
    assert pair.write()["error_rows"] == 3
    pair.load().delete("id = 0")
    outcome = pair.write()
    assert outcome["error_rows"] == 2 and 'field "n" has a string' in outcome["error_example"]


def test_a_corrected_column_gets_its_values(pair, monkeypatch):
    table = pair.declare(pa.schema({"n": pa.int64(), "list": pa.list_(pa.int64())}))
    sent = [{"n": 1}, {"n": 0.5, "s": "a"}, {"list": [1, 2.5]}, {"n": "x"}]
    for value in sent:
        pair.produce(value, "{broken", "plain")
        pair.write()
    for name in ("n", "list.element"):
        field_id = table.schema().find_field(name).field_id
        change_type(pair.warehouse, ("db", "events"), field_id, t.DoubleType(), is_json=False)
    before = pair.rows()
    monkeypatch.setattr(reparsing, "WORK_S", 0)
    assert pair.reparse()["error_rows"] == 5
    rows = pair.rows()
    assert pair.values()[::3] == [*sent[:3], {}]
    assert [it["_record_value"] for it in rows[::3]] == [None, None, None, b'{"n": "x"}']
    assert rows[1::3] == before[1::3] and rows[2::3] == before[2::3]


def test_error_rows_of_release_0_4_widen_columns_and_keep_what_users_have_set(pair):
    offsets = {f"holdfast.topic.{pair.topic.name}.offsets": '{"id":"other","offsets":[3]}'}
    table = pair.declare(RECORD_SCHEMA, properties=offsets)
    table.update_schema().add_column("price", t.LongType()).add_column(
        "label", t.StringType()
    ).commit()
    stored = {
        "_record_topic": [pair.topic.name] * 3,
        "_record_partition": pa.array([0] * 3, pa.int32()),
        "_record_offset": [0, 1, 2],
        "_record_value": [None, b'{"price": 4.5, "item": "tea"}', b'{"price": 19.25}'],
        "_record_error": [
            None,
            *['field "price" has a number that does not fit its type long'] * 2,
        ],
        "price": [10, None, None],
        "label": [None, "checked", None],
    }
    table.append(pa.table(stored))
    assert pair.write()["error_rows"] == 2
    assert pair.reparse()["error_rows"] == 0
    assert pair.fields() == [
        {"price": 10},
        {"price": 4.5, "item": "tea", "label": "checked"},
        {"price": 19.25},
    ]


def test_an_upserted_table_keeps_one_row_for_each_key(library, new_name):
    pair = TopicTable(library, new_name(), table_mode="upsert")
    table = pair.declare(pa.schema({"n": pa.int64()}))
    for key, value in (("a", 0.5), ("b", 1.5), ("b", 2), (None, 3)):
        pair.topic.produce(json.dumps({"n": value}), key=key)
        outcome = pair.write()
    assert outcome["error_rows"] == 2
    field_id = table.schema().find_field("n").field_id
    change_type(pair.warehouse, ("db", "events"), field_id, t.DoubleType(), is_json=False)
    assert "no key" in pair.reparse()["error_example"]
    assert [(it["_record_key"], it["n"]) for it in pair.rows()] == [
        (b"a", 0.5),
        (b"b", 2),
        (None, None),
    ]
    library.delete_topic(pair.topic.name)


def test_values_that_a_user_has_changed_or_removed_stay_so(pair):
    table = pair.declare(pa.schema({"n": pa.int64()}))
    pair.produce({"n": 2.5, "email": "a@example.com"}, {"n": 3.5, "email": "b@example.com"})
    pair.write()
    rows = pair.load().scan().to_arrow()
    for name, values in {"n": [7, None], "email": [None, "b"]}.items():
        field = rows.field(name)
        rows = rows.set_column(rows.column_names.index(name), field, pa.array(values, field.type))
    pair.load().overwrite(rows)
    field_id = table.schema().find_field("n").field_id
    change_type(pair.warehouse, ("db", "events"), field_id, t.DoubleType(), is_json=False)
    assert not pair.reparse()["error_rows"]
    assert pair.fields() == [{"n": 7}, {"n": 3.5, "email": "b"}]
