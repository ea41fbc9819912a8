"""How the values of records become columns. Python's `json` and pyiceberg are the oracles."""

import json
import math
import uuid
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pyarrow as pa
import pytest
from pyiceberg.transforms import DayTransform

import holdfast
from holdfast import Record
from holdfast._streams import inspecting
from holdfast.errors import FailedPrecondition
from holdfast_kvstore.streams.batches import Contents, seal, summarize
from holdfast_kvstore.streams.records import CODECS


def test_a_row_has_all_of_its_record(pair):
    headers = [("trace", b"7"), ("trace", None)]
    for codec in CODECS:
        record = Record(b"\xff\x00", b"key", headers, 1_700_000_000_123, partition=2)
        pair.topic.produce_many([record], compression=codec)
    pair.topic.produce(None, timestamp_ms=2**62, partition=2)
    pair.write()
    *rows, tombstone = pair.rows()
    assert rows == [
        {
            "_record_topic": pair.topic.name,
            "_record_partition": 2,
            "_record_offset": offset,
            "_record_timestamp": datetime(2023, 11, 14, 22, 13, 20, 123_000, UTC),
            "_record_key": b"key",
            "_record_headers": [{"key": "trace", "value": b"7"}, {"key": "trace", "value": None}],
            "_record_value": b"\xff\x00",
            "_record_error": None,
        }
        for offset in range(len(CODECS))
    ]
    assert [tombstone[f"_record_{it}"] for it in ("timestamp", "key", "value")] == [None] * 3


def test_types_are_inferred_and_new_fields_add_columns(pair):
    first = {"n": 1, "price": 10, "ok": True, "at": "2026-01-01", "user": {"id": 2**63 - 1}}
    pair.produce(first, {"price": 2.5, "later": None, "tags": [], "more": {}})
    pair.write()
    assert list(pair.types()) == [*first, "tags", "more"]
    assert list(pair.types().values())[:4] == ["long", "double", "boolean", "string"]
    second = {"N": 2.0, "later": "é\n", "tags": [{"a": [1]}], "user": {"name": "x"}, "a.b-c": 1}
    pair.produce(b"\xef\xbb\xbf \n" + json.dumps(second).encode(), {"tags": [{"b": False}, None]})
    pair.write()
    assert pair.fields() == [
        first | {"user": {"id": 2**63 - 1, "name": None}},
        {"price": 2.5, "tags": [], "more": []},
        {
            "n": 2,
            "later": "é\n",
            "tags": [{"a": [1], "b": None}],
            "user": {"id": None, "name": "x"},
            "a.b-c": 1,
        },
        {"tags": [{"a": None, "b": False}, None]},
    ]
    assert not any(row["_record_value"] or row["_record_error"] for row in pair.rows())


def test_a_value_that_is_no_json_object_is_kept_and_changes_no_column(pair):
    invalid = [
        '{"new": 1, "n": "x',
        '{"n": 1.5}{"n": 2}',
        "{'n': 1}",
        '{"d":' * 300 + "1" + "}" * 300,
    ]
    others = ["plain text", "[1, 2]", "7", "", "\0" * 7 + "\7"]
    pair.produce({"n": 1}, *invalid, *others, {"n": 2})
    assert pair.write()["error_rows"] == len(invalid)
    assert pair.types() == {"n": "long"}
    assert pair.fields() == [{"n": 1}, *[{}] * (len(invalid) + len(others)), {"n": 2}]
    rows = pair.rows()[1:-1]
    assert [it["_record_value"].decode() for it in rows] == [*invalid, *others]
    assert all("not valid JSON" in it["_record_error"] for it in rows[: len(invalid)])
    assert not any(it["_record_error"] for it in rows[len(invalid) :])


def test_text_that_is_not_unicode_costs_only_its_character(pair):
    sent = [rb'{"n": 1, "s": "\\ud83d \ud83d\ude00 \ud83d"}', b'{"n": 2, "s": "caf\xe9"}']
    pair.produce(*sent)
    assert "not valid Unicode" in pair.write()["error_example"]
    assert pair.fields() == [{"n": 1, "s": "\\ud83d 😀 \ufffd"}, {"n": 2, "s": "caf\ufffd"}]
    assert [(it["_record_value"], it["_record_misfits"]) for it in pair.rows()] == [
        (it, []) for it in sent
    ]


DECLARED = {
    # The type, a value that fits, what it becomes, and values that do not fit.
    "small": (pa.int32(), "-2147483648", -(2**31), ["2147483648", "true"]),
    "half": (pa.float32(), "0.5", 0.5, ["16777217", "1e39"]),
    "money": (pa.decimal128(5, 2), "-1.5e1", Decimal(-15), ["0.001", "1000", '"1.-5"', '""']),
    "quoted": (pa.decimal128(38, 1), '"0.10"', Decimal("0.1"), ['"1e38"', '"-"']),
    "day": (
        pa.date32(),
        '"1969-12-31"',
        date(1969, 12, 31),
        ['"2026-02-30"', '"0000-01-01"', "20260101"],
    ),
    "clock": (pa.time64("us"), '"01:02:03.5"', time(1, 2, 3, 500_000), ['"01:02:03+01:00"']),
    "naive": (
        pa.timestamp("us"),
        '"2026-01-02 03:04:05"',
        datetime.fromisoformat("2026-01-02 03:04:05"),
        ['"2026-01-02T25:04:05"', "20260102"],
    ),
    "instant": (
        pa.timestamp("us", "UTC"),
        '"1960-01-02T03:04:05.123456789+01:00"',
        datetime(1960, 1, 2, 2, 4, 5, 123_456, UTC),
        ['"yesterday"', "31536000000", '"0001-01-01T00:00:00+01:00"'],
    ),
    "id": (pa.uuid(), f'"{uuid.UUID(int=258)}"', uuid.UUID(int=258), ['"1-2-3-4-5"']),
    "labels": (pa.map_(pa.string(), pa.int64()), '{"a": 1}', [("a", 1)], ["[1]"]),
    "strict": (
        pa.struct([pa.field("must", pa.string(), nullable=False)]),
        '{"must": "x"}',
        {"must": "x"},
        ["{}", '{"must": null}'],
    ),
    "raw": (pa.binary(), r'"\\x00fF"', b"\0\xff", ['"text"', r'"\\x0"']),
    "fixed": (pa.binary(2), "null", None, ['"ab"']),
}


def test_a_declared_table_decides_the_types(pair):
    table = pair.declare(pa.schema((name, it[0]) for name, it in DECLARED.items()))
    table.update_spec().add_field("day", DayTransform(), "days").commit()
    fitting = ", ".join(f'"{name}": {it[1]}' for name, it in DECLARED.items())
    refused = [(name, text) for name, it in DECLARED.items() for text in it[3]]
    sent = [f'{{"{name}": {text}, "other": 1}}' for name, text in refused]
    pair.produce(f"{{{fitting}}}", *sent)
    assert pair.write()["error_rows"] == len(refused)
    first, *others = pair.rows()
    assert {it: first[it] for it in DECLARED} == {name: it[2] for name, it in DECLARED.items()}
    for row, (name, _), text in zip(others, refused, sent, strict=True):
        assert row["_record_error"].startswith(f'field "{name}') and row[name] is None
        assert (row["other"], row["_record_misfits"]) == (1, [name])
        assert row["_record_value"].decode() == text


def test_a_nested_misfit_costs_only_its_own_field(pair):
    point = pa.struct({"x": pa.int64(), "y": pa.int64()})
    pair.declare(pa.schema({"points": pa.list_(point), "counts": pa.map_(pa.string(), pa.int64())}))
    pair.produce({"points": [{"x": 1, "y": "a"}, {"x": 2, "y": 3}], "counts": {"a": 0.5, "b": 2}})
    pair.write()
    assert pair.values() == [{"points": [{"x": 1}, {"x": 2, "y": 3}], "counts": {"b": 2}}]
    (row,) = pair.rows()
    assert row["_record_misfits"] == ["points", "counts"]
    assert 'field "points.element.y" has a string' in row["_record_error"]


def test_declared_columns_take_what_people_send(pair):
    texts = pa.map_(pa.string(), pa.string())
    pair.declare(pa.schema({"t": pa.string(), "m": texts, "n": pa.int64(), "x": pa.float64()}))
    first = {"t": [{"a": None}], "m": {"a": "b", "c": 7}, "n": "9007199254740993", "x": -math.inf}
    pair.produce(first, {"t": "plain", "x": "Infinity"})
    assert not pair.write()["error_rows"]
    assert pair.fields() == [
        {"t": '[{"a": null}]', "m": [("a", "b"), ("c", "7")], "n": 2**53 + 1, "x": -math.inf},
        {"t": "plain", "x": math.inf},
    ]


@pytest.mark.parametrize("zone", ["UTC", None])
def test_event_time_in_any_spelling_partitions_the_table(pair, zone):
    table = pair.declare(pa.schema({"at": pa.timestamp("us", zone)}))
    table.update_spec().add_field("at", DayTransform(), "day").commit()
    at = datetime(2027, 1, 15, 8, 0, 0, 250_000, UTC)
    numbers = [1_800_000_000.25, *(1_800_000_000_250 * 1000**it for it in range(3))]
    texts = ["08:00:00.25+00", "09:00:00.25+01", "13:30:00.25+05:30", "08:00:00.25"]
    texts += ["00:00:00.25 -0800", "08:00:00.250 UTC"]
    spellings = [*numbers, *map(str, numbers), *(f"2027-01-15 {it}" for it in texts)]
    pair.produce(*({"at": it} for it in spellings), {"at": 1_800_086_400})
    assert not pair.write()["error_rows"]
    found = [it["at"].replace(tzinfo=UTC) for it in pair.rows()]
    assert found == [at] * len(spellings) + [datetime(2027, 1, 16, 8, tzinfo=UTC)]
    assert sorted(it.file.record_count for it in pair.load().scan().plan_files()) == [
        1,
        len(spellings),
    ]


@pytest.mark.parametrize(
    ("field", "reason"),
    [
        (pa.field("id", pa.int64(), nullable=False), "'id' is NOT NULL"),
        (pa.field("_record_offset", pa.string()), "must have the type long"),
    ],
)
def test_a_table_that_could_not_keep_every_record_is_refused(pair, field, reason):
    pair.declare(pa.schema([field]))
    with pytest.raises(FailedPrecondition, match=reason):
        pair.write()


def test_a_batch_that_cannot_be_decoded_is_kept_whole(pair, library, monkeypatch):
    """Earlier releases did not check a batch that expands this much."""

    def unchecked(partition, batch, limit):
        return batch, summarize(partition, batch), Contents(0, lacks_key=False)

    huge = bytearray(holdfast.encode_batch([Record(bytes(20 << 20))], compression="zstd"))
    huge[26], huge[60] = 1, 2  # It claims to have two records.
    seal(huge)
    with monkeypatch.context() as patch:
        patch.setattr(inspecting, "inspect", unchecked)
        (appended,) = library.streams.append([(pair.topic.name, 0, huge)])
    pair.produce({"n": 1})
    assert pair.write()["offsets"] == [3, 0, 0] and appended.offset == 0
    kept, after = pair.rows()
    assert kept["_record_value"][21:] == huge[21:] and "record batch" in kept["_record_error"]
    assert (after["_record_offset"], after["n"]) == (2, 1)
