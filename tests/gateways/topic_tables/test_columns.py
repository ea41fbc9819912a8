"""How the values of records become columns. Python's `json` and pyiceberg are the oracles."""

import json
import random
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
from tests.support.rounds import draw_seed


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
    assert list(pair.types()) == list(first)
    assert list(pair.types().values())[:4] == ["long", "double", "boolean", "string"]
    second = {"N": 2.0, "later": "é\n", "tags": [{"a": [1]}], "user": {"name": "x"}, "a.b-c": 1}
    pair.produce(b"\xef\xbb\xbf \n" + json.dumps(second).encode(), {"tags": [{"b": False}, None]})
    pair.write()
    assert pair.fields() == [
        first | {"user": {"id": 2**63 - 1, "name": None}},
        {"price": 2.5},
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


MISFITS = {
    '{"new": 1, "n": "1"}': 'field "n" has a string that does not fit its type long',
    '{"n": 1.5}': 'field "n" has a number',
    '{"n": 9223372036854775808}': 'field "n" has a number',
    '{"x": 9007199254740993}': 'field "x" has a number that does not fit its type double',
    '{"x": 1e999}': 'field "x" has a number',
    '{"s": 5}': 'field "s" has a number that does not fit its type string',
    '{"o": {"fresh": 1, "i": [1]}}': 'field "o.i" has an array',
    '{"mixed": [1, "a"]}': 'field "mixed" has a string',
    '{"n": 1, "N": 2}': 'field "n" occurs twice',
    '{"o.i": 1}': "the full name of another column",
    '{"1": 1, "_1": 1}': "the full name of another column",
    '{"_record_offset": 1}': "reserved",
    '{"_deleted": true}': "reserved",
    '{"__filename": "a"}': "reserved",
    '{"": 1}': "needs a name",
    '{"d":' * 17 + "1" + "}" * 17: "nested deeper than 16",
    json.dumps({f"f{it}": 1 for it in range(1000)}): "would exceed 1000 columns",
    '{"n": 1': "not valid JSON",
    '{"n": 1}{"n": 2}': "not valid JSON",
    '{"x": NaN}': "not valid JSON",
    '{"s": "\\ud800"}': "not valid JSON",
}


def test_a_record_that_does_not_fit_is_kept_and_changes_no_column(pair):
    good = {"n": 1, "x": 0.5, "s": "a", "o": {"i": 1}}
    pair.produce(good)
    pair.write()
    types = pair.types()
    others = ["plain text", "[1, 2]", "7", ""]
    pair.produce(*MISFITS, *others, good)
    pair.write()
    assert pair.types() == types
    assert pair.fields() == [good, *[{}] * (len(MISFITS) + len(others)), good]
    rows = pair.rows()[1:-1]
    assert [it["_record_value"].decode() for it in rows] == [*MISFITS, *others]
    for row, reason in zip(rows, MISFITS.values(), strict=False):
        assert reason in row["_record_error"]
    assert not any(it["_record_error"] for it in rows[len(MISFITS) :])


def test_a_record_that_does_not_fit_widens_no_column(pair):
    pair.produce({"n": 1}, '{"n": 1.5, "x": NaN}', {"n": 2**60})
    pair.write()
    assert pair.fields() == [{"n": 1}, {}, {"n": 2**60}]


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
        ['"2026-01-02T03:04:05+01:00"', '"1700000000"'],
    ),
    "instant": (
        pa.timestamp("us", "UTC"),
        '"1960-01-02T03:04:05.123456789+01:00"',
        datetime(1960, 1, 2, 2, 4, 5, 123_456, UTC),
        ['"2026-01-02T03:04:05"', "1700000000", '"0001-01-01T00:00:00+01:00"'],
    ),
    "id": (pa.uuid(), f'"{uuid.UUID(int=258)}"', uuid.UUID(int=258), ['"1-2-3-4-5"']),
    "labels": (pa.map_(pa.string(), pa.int64()), '{"a": 1}', [("a", 1)], ['{"a": 1, "a": 2}']),
    "strict": (
        pa.struct([pa.field("must", pa.string(), nullable=False)]),
        '{"must": "x"}',
        {"must": "x"},
        ["{}", '{"must": null}'],
    ),
    "raw": (pa.binary(), "null", None, ['"text"']),
    "fixed": (pa.binary(2), "null", None, ['"ab"']),
}


def test_a_declared_table_decides_the_types(pair):
    table = pair.declare(pa.schema((name, it[0]) for name, it in DECLARED.items()))
    table.update_spec().add_field("day", DayTransform(), "days").commit()
    fitting = ", ".join(f'"{name}": {it[1]}' for name, it in DECLARED.items())
    refused = [(name, text) for name, it in DECLARED.items() for text in it[3]]
    pair.produce(f"{{{fitting}}}", *(f'{{"{name}": {text}}}' for name, text in refused))
    pair.write()
    first, *others = pair.rows()
    assert {it: first[it] for it in DECLARED} == {name: it[2] for name, it in DECLARED.items()}
    for row, (name, _) in zip(others, refused, strict=True):
        assert row["_record_error"].startswith(f'field "{name}') and row[name] is None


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


def draw_value(draw, depth=0):
    kinds = [None, True, draw.randrange(-9, 9), draw.random(), "text" * draw.randrange(9)]
    if depth < 3:
        kinds += [[draw_value(draw, depth + 1)] * draw.randrange(3), draw_object(draw, depth + 1)]
    return draw.choice(kinds)


def draw_object(draw, depth=0):
    """A name mostly has values of one type."""
    values = [draw_value(draw, depth) for _ in range(draw.randrange(3))]
    return {
        type(it if draw.random() < 0.9 else 0).__name__ + draw.choice("ab"): it for it in values
    }


def without_empty(value):
    if isinstance(value, dict):
        pairs = ((name, without_empty(it)) for name, it in value.items())
        return {name: it for name, it in pairs if it is not None} or None
    if isinstance(value, list):
        items = list(map(without_empty, value))
        return items if any(it is not None for it in items) else None
    return (isinstance(value, bool), value) if value is not None else None


def test_each_random_record_is_in_its_columns_or_kept_as_bytes(pair):
    print(f"seed {(seed := draw_seed())}")
    draw = random.Random(seed)
    sent = [draw_object(draw) for _ in range(600)]
    pair.produce(*sent)
    passes = 0
    while pair.write(memory_bytes=16 << 18)["rows"]:
        passes += 1
    rows, typed = pair.rows(), 0
    for value, row, fields in zip(sent, rows, pair.fields(), strict=True):
        if row["_record_error"]:
            assert json.loads(row["_record_value"]) == value and not fields
        else:
            typed += 1
            assert without_empty(fields) == without_empty(value)
    assert passes > 1 and typed > len(sent) / 2
