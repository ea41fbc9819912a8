"""The records of an upserted table become actions and rows, also in Debezium's envelopes."""

import json

import pytest

from holdfast_gateways.tables.topics.decoding import decoded
from holdfast_gateways.tables.topics.marks import DELETE, KEEP, PUT, SKIP, TRUNCATE, UNAPPLIED
from tests.support.streams.registry import SchemaRegistry, record, records_of, types_of

SOURCE = {"version": "3.3.0.Final", "connector": "postgresql", "ts_ms": 1}
UNAVAILABLE = "__debezium_unavailable_value"


def envelope(op, before=None, after=None, **more):
    return {"before": before, "after": after, "source": SOURCE, "op": op, "ts_ms": 2, **more}


def struct(**fields):
    fields = [{"field": name, "optional": True, **it} for name, it in fields.items()]
    return {"type": "struct", "fields": fields, "optional": False}


def encoded(values):
    return [json.dumps(it).encode() if isinstance(it, dict) else it for it in values]


def run(values, keys=None, client=None, errors=None):
    records = records_of(encoded(values), encoded(keys or [b"k"] * len(values)), errors)
    return decoded(records, client, True)


def changes(result):
    """Returns each record's action, with its row or its error."""
    rows = [it and json.loads(it) for it in result.texts.to_pylist()]
    errors = result.records["_record_error"].to_pylist()
    found = zip(result.actions.to_pylist(), rows, errors, strict=True)
    return [(action, error or row) for action, row, error in found]


@pytest.mark.parametrize("wrap", [dict, lambda it: {"schema": None, "payload": it}])
def test_envelopes(wrap):
    row = {"id": 1}
    cases = [
        *((envelope(op, after=row), PUT, row) for op in "cru"),
        (envelope("d", before=row), DELETE, None),
        ({"source": SOURCE, "op": "t", "ts_ms": 2}, TRUNCATE, None),
        ({"source": SOURCE, "op": "m", "message": {"prefix": "p"}}, SKIP, None),
        (envelope("u", after='{"id": 1}', updateDescription={}), PUT, row),
        ({"before": None, "after": row, "op": "c"}, PUT, row),
        (row | {"__deleted": "true"}, DELETE, None),
        (row | {"__deleted": "false"}, PUT, row | {"__deleted": "false"}),
    ]
    assert changes(run([wrap(it) for it, *_ in cases])) == [it[1:] for it in cases]


def test_a_users_own_fields_are_no_envelope():
    rows = [
        {"op": "d"},
        {"op": "d", "before": "old", "after": "new"},
        {"op": "t", "source": {"host": "a"}},
        {"op": "t", "source": {"connector": "usb"}, "user": 1},
        {"op": "u", "before": {}, "after": {}, "user": 1},
        {"op": ["d"], "before": {}},
        {"inner": envelope("d")},
        {"schema": "v1", "payload": {"n": 1}},
        {"schema": {"type": "object"}, "payload": {"n": 1}},
    ]
    assert changes(run(rows)) == [(PUT, it) for it in rows]


def test_tombstones_missing_keys_and_errors():
    values = [None, {"schema": None, "payload": None}, envelope("t"), {"n": 1}, None, None, None]
    keys, errors = [b"k", b"", None, None, None, None, b"k"], [None] * 5 + ["earlier"] * 2
    no_key = KEEP, f"{UNAPPLIED}the record has no key, which an upserted table needs"
    assert changes(run(values, keys, errors=errors)) == [
        *[(DELETE, None)] * 2,
        (TRUNCATE, None),
        *[no_key] * 2,
        *[(KEEP, f"{UNAPPLIED}earlier")] * 2,
    ]
    found = changes(run([envelope("u"), b'{"op": "c", ', b"\0\0\0\0\1x"]))
    for (action, error), text in zip(found, ["`after`", "Expecting", "registry"], strict=True):
        assert action == KEEP
        assert text in error
    assert run([b'text with "op": 1']).texts.to_pylist() == [b'text with "op": 1']
    assert changes(run([])) == []


def test_numbers_and_text_pass_exactly():
    row = (
        '{"a":18446744073709551615,"b":[0.12345678901234567890123,1.0,NaN],"c":"é\\ud800"}'.encode()
    )
    assert run([b'{"op":"c","before":null,"after":%s}' % row]).texts.to_pylist() == [row]


def test_connects_schema_gives_types_and_values():
    decimal = {
        "type": "bytes",
        "name": "org.apache.kafka.connect.data.Decimal",
        "parameters": {"scale": "2"},
    }
    day = {"type": "int32", "name": "io.debezium.time.Date"}
    variable = struct(scale={"type": "int32"}, value={"type": "bytes"})
    variable["name"] = "io.debezium.data.VariableScaleDecimal"
    cases = {
        "price": (decimal, "/2Q=", "-1.56", "decimal(38, 2)"),
        "numeric": (decimal, 1.56, 1.56, "decimal(38, 2)"),
        "any": (variable, {"scale": 2, "value": "AJw="}, "1.56", "string"),
        "none": (variable, None, None, "string"),
        "raw": ({"type": "bytes"}, "AQI=", "\\x0102", "binary"),
        "ratio": ({"type": "float"}, 0.1, 0.1, "double"),
        "nan": ({"type": "double"}, "NaN", float("nan"), "double"),
        "days": ({"type": "array", "items": day}, [1, None], ["1970-01-02", None], "list<date>"),
        "by": (
            {"type": "map", "keys": {"type": "string"}, "values": day},
            {"a": 0},
            {"a": "1970-01-01"},
            "map<string, date>",
        ),
        "at": (
            {"type": "int64", "name": "io.debezium.time.MicroTimestamp"},
            1,
            "1970-01-01T00:00:00.000001",
            "timestamp",
        ),
    }
    fields, sent, row, kinds = ({name: it[at] for name, it in cases.items()} for at in range(4))
    schema = struct(before=struct(**fields), after=struct(**fields), op={"type": "string"})
    for value in (
        {"schema": schema, "payload": envelope("c", after=sent)},
        {"schema": struct(**fields), "payload": sent},
    ):
        result = run([value, value])
        assert repr(changes(result)) == repr([(PUT, row)] * 2)
        assert (types_of(result), len(result.types)) == (kinds, 1)


def test_an_unavailable_value_is_taken_from_the_old_row():
    after = {"a": UNAVAILABLE, "b": [UNAVAILABLE], "c": UNAVAILABLE, "d": None}
    before = {"a": "long", "b": ["x"], "c": None, "d": "old"}
    found = changes(run([envelope("u", before, after), envelope("u", None, after)]))
    assert found == [(PUT, after | {"a": "long", "b": ["x"]}), (PUT, after)]


def test_avro_envelopes_and_keys_of_several_schema_versions():
    row = record("Value", id="int", day={"type": "int", "connect.name": "io.debezium.time.Date"})
    source = record("Source", version="string", connector="string", ts_ms="long")
    schema = record(
        "Envelope",
        before=["null", row],
        after=["null", "Value"],
        source=source,
        op="string",
        ts_ms="long",
    )
    with SchemaRegistry() as registry:
        write, sent = registry.serializer(schema), {"id": 1, "day": 0}
        checked = registry.add({}, schemaType="JSON")
        values = [write(envelope("c", after=sent)), write(envelope("d", sent))]
        values += [checked + json.dumps(envelope("r", after=sent)).encode(), *[None] * 3]
        keys = [registry.serializer(record("Key", id=it))({"id": 1}) for it in ("int", "long")]
        keys += [
            checked + b'{"id": 1}',
            {"schema": struct(id={"type": "int32"}), "payload": {"id": 1}},
        ]
        others = [b'{"id": 1}', b'{"payload": 1}']
        result = run(values, keys + others, registry.client())
        unknown = records_of([b"{}"] * 2, [keys[0], b"\0\0\0\1\0unknown"])
        later, first = (decoded(unknown, registry.client(), True, it) for it in (True, None))
    assert changes(result)[:3] == [(PUT, sent | {"day": "1970-01-01"}), (DELETE, None), (PUT, sent)]
    assert types_of(result) == {"id": "long", "day": "date"}
    assert result.records["_record_key"].to_pylist() == [b'{"id":1}'] * 4 + others
    assert result.has_framed_keys and later.actions.to_pylist() == [PUT, KEEP]
    assert first.has_framed_keys is False and first.records == unknown
