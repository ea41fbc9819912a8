"""Inferred columns get types that hold all their values, in whichever order those come."""

import json
import math
import random

import pyarrow as pa
import pytest
from pyiceberg import types as t
from pyiceberg.transforms import DayTransform

from holdfast.errors import InvalidArgument
from holdfast_gateways.tables import maintain_table
from holdfast_gateways.tables.topics import retyping
from holdfast_gateways.tables.topics.columns import RECORD_SCHEMA
from tests.support.rounds import draw_seed
from tests.support.streams.events import comparable

PARTS = [{"type": "text", "text": "Hello"}]
CASES = {
    # The first value, the second, and the type that holds both.
    "price": (10, 4.5, "double"),
    "loss": (1, math.nan, "double"),
    "hash": (-1, 2**64 - 1, "decimal(38, 0)"),
    "huge": (1, 10**40, "json"),
    "inexact": (2**53 + 1, 0.5, "json"),
    "rating": ("n/a", 5, "json"),
    "quoted": ("7", 7, "json"),
    "flag": (True, 1, "json"),
    "messages": (
        [{"content": "Hello", "n": 1}],
        [{"content": PARTS}],
        [{"content": "json", "n": "long"}],
    ),
    "vector": ([1, None], [0.5], ["double"]),
    "object": ({"a": [1], "b": {"c": "語\n"}}, "none", "json"),
    "empty_list": ([], [{"a": 1}], [{"a": "long"}]),
    "empty_object": ({}, {"a": 1}, {"a": "long"}),
    "only_empty": ([[], None], [], [["string"]]),
    "cases": ({"a": 1}, {"a": 1, "A": 2}, ("map", "long")),
    "unnamed": ({"a": 1}, {"": "x"}, ("map", "json")),
    "dotted": ({"a": {"b": 1}}, {"a.b": {"b": 2}}, ("map", {"b": "long"})),
}


def send(pair, *passes):
    """Writes each list of values with a pass of its own, and compares the table with them."""
    for values in passes:
        pair.produce(*values)
        assert not pair.write()["error_rows"]
    assert pair.values() == [comparable(it) for values in passes for it in values]


@pytest.mark.parametrize("order", ["together", "forwards", "backwards"])
def test_a_column_holds_both_values(pair, order):
    first, second = ({name: it[at] for name, it in CASES.items()} for at in (0, 1))
    passes = {"together": [[first, second]], "forwards": [[first], [second]]}
    send(pair, *passes.get(order, [[second], [first]]))
    assert pair.types() == {name: it[2] for name, it in CASES.items()}


def test_an_object_with_ever_new_keys_becomes_a_map(pair):
    wide = {f"f{it}": it for it in range(120)}
    events = [{"scores": {f"user{it}": {"n": it}}, "wide": wide} for it in range(1500)]
    send(pair, events[:10], events[10:], [{"scores": {"x": {"n": 0.5, "m": "a"}}, "new": 1}])
    assert pair.types() == {
        "scores": ("map", {"n": "double", "m": "string"}),
        "wide": dict.fromkeys(wide, "long"),
        "new": "long",
    }


def test_ever_new_keys_at_the_top_leave_room_for_other_fields(pair):
    send(pair, [{"n": 1, f"user{it}": it} for it in range(1500)], [{"user1": 1, "new": 1}])
    assert pair.types() == {"n": "long", "new": "long"}


def test_fields_that_can_have_no_column_are_kept(pair):
    deep = json.loads('{"d":' * 30 + "1" + "}" * 30)
    odd = {"_record_offset": 1, "_deleted": True, "": [1], "x" * 256: 1, "o.i": 2, "N": "b"}
    nested = {f"s{it}": {f"f{each}": 1 for each in range(60)} for it in range(20)}
    send(pair, [{"n": 1, "o": {"i": 1}}], [odd | {"n": 2} | deep, nested])
    assert dict(pair.rows()[1]["_record_extra"]).keys() == odd.keys()
    assert len(pair.load().schema().field_ids) < 1000


def test_only_files_with_the_column_are_rewritten_and_history_stays(pair):
    def paths():
        return {it.file.file_path for it in pair.load().scan().plan_files()}

    send(pair, [{"n": 1}])
    untouched = paths()
    pair.produce({"price": 10})
    pair.write()
    before, snapshot = paths(), pair.load().current_snapshot()
    pair.produce({"price": 4.5})
    pair.write()
    assert paths() & before == untouched
    old = pair.load().scan(snapshot_id=snapshot.snapshot_id).to_arrow()["price"]
    assert old.type == pa.int64() and old.drop_null().to_pylist() == [10]


def test_a_long_rewrite_continues_in_later_passes_beside_other_writers(pair, monkeypatch):
    for number in range(4):
        pair.produce({"n": number, "id": number})
        pair.write()
    monkeypatch.setattr(retyping, "WORK_S", 0)
    pair.produce({"n": 0.5, "id": 4})
    assert "'n' a wider type: 1 of 4 files" in pair.write()["activity"]
    assert "2 of 4 files" in pair.write()["activity"]
    assert pair.types()["n"] == "long"
    pair.load().delete("id = 3")
    maintain_table(pair.warehouse, ("db", "events"))
    assert pair.write()["rows"] == 1
    assert [it["n"] for it in pair.fields()] == [0, 1, 2, 0.5]
    assert "holdfast.retyping" not in pair.load().properties


def test_a_table_of_release_0_4_widens_its_inferred_columns(pair):
    offsets = {f"holdfast.topic.{pair.topic.name}.offsets": '{"id":"other","offsets":[1]}'}
    declared = t.NestedField(99, "count", t.LongType())
    table = pair.declare(type(RECORD_SCHEMA)(*RECORD_SCHEMA.fields, declared), properties=offsets)
    table.update_schema().add_column("price", t.LongType()).commit()
    table.append(
        pa.table(
            {"_record_partition": pa.array([0], pa.int32()), "_record_offset": [-1], "price": [10]}
        )
    )
    pair.produce({"price": 4.5, "count": 0.5})
    assert pair.write()["error_rows"] == 1
    assert pair.fields() == [{"price": 10}, {"price": 4.5}]


def test_a_type_is_declared_only_if_it_holds_the_stored_values(pair):
    def declare(name, kind):
        field_id = pair.load().schema().find_field(name).field_id
        retyping.change_type(pair.warehouse, ("db", "events"), field_id, kind, is_json=False)

    send(pair, [{"at": "2027-01-15T08:00:00Z", "n": 1, "x": 0.5}])
    with pytest.raises(InvalidArgument, match='field "x" has a number'):
        declare("x", t.LongType())
    declare("at", t.TimestamptzType())
    declare("n", t.LongType())
    pair.produce({"at": 1_800_000_000, "n": 0.5})
    assert pair.write()["error_rows"] == 1
    assert [it["at"].timestamp() for it in pair.fields()] == [1_800_000_000] * 2


def draw_value(draw, depth):
    kinds = [None, True, draw.randrange(-9, 9), draw.random(), 't"é' * draw.randrange(3)]
    kinds += [2**63 - 1, 2**64, math.inf]
    if depth < 3:
        items = [draw_value(draw, depth + 1) for _ in range(draw.randrange(3))]
        kinds += [items, draw_object(draw, depth + 1)] * 3
    return draw.choice(kinds)


def draw_object(draw, depth=0):
    """A name mostly has values of one type."""
    values = [draw_value(draw, depth) for _ in range(draw.randrange(3))]
    return {
        type(it if draw.random() < 0.95 else 0).__name__ + draw.choice(["", ".b"]): it
        for it in values
    }


def test_random_values_are_all_in_their_columns(pair):
    print(f"seed {(seed := draw_seed())}")
    draw = random.Random(seed)
    send(pair, *([draw_object(draw) for _ in range(count)] for count in (3, 6, 12, 24, 100)))


def test_a_pass_stops_when_its_memory_is_full(pair):
    sent = [{f"f{it % 50}": [{"a": it}] * 20} for it in range(600)]
    for partition in range(3):
        pair.produce(*sent[partition * 200 :][:200], partition=partition)
    counts = list(iter(lambda: pair.write(memory_bytes=16 << 18)["rows"], 0))
    assert len(counts) > 1 and pair.values() == sent


def test_a_field_does_not_take_the_name_of_a_partition(pair):
    table = pair.declare(pa.schema({"at": pa.date32()}))
    table.update_spec().add_field("at", DayTransform(), "at_day").commit()
    send(pair, [{"at_day": "Monday"}])
    assert pair.types() == {"at": "date"}


def test_the_keys_of_a_sparse_object_keep_their_case(pair):
    send(pair, [{"p": {it: -1}} for it in ("The", "a", "b", "c", "d")], [{"p": {"the": -2}}])


def test_the_last_of_two_equal_keys_counts(pair):
    pair.declare(pa.schema({"m": pa.map_(pa.string(), pa.int64())}))
    pair.produce('{"m": {"a": 1, "b": 2, "a": 3}, "n": "x", "n": "y", "": 1, "": 2}')
    assert not pair.write()["error_rows"]
    assert pair.values() == [{"m": {"b": 2, "a": 3}, "n": "y", "": 2}]


def test_stored_values_become_the_json_text_that_they_came_as(pair):
    table = pair.declare(pa.schema({"declared": pa.string()}))
    for value in ({"n": 200, "declared": [1]}, {"n": 0.5, "declared": "[plain"}, {"n": "n/a"}):
        pair.produce(value)
        pair.write()
    field_id = table.schema().find_field("declared").field_id
    retyping.change_type(pair.warehouse, ("db", "events"), field_id, t.StringType(), is_json=True)
    assert pair.fields() == [
        {"n": "200", "declared": "[1]"},
        {"n": "0.5", "declared": '"[plain"'},
        {"n": '"n/a"'},
    ]
