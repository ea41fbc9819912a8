"""Tables of framed values stay right when schemas change, and when the registry comes late."""

import json
from datetime import date
from decimal import Decimal
from functools import partial
from uuid import UUID

import pyarrow as pa
import pytest

from holdfast import Record
from holdfast.errors import InvalidArgument
from holdfast.local_cluster.layout import LocalLayout
from holdfast_gateways.tables.topics import decoding
from holdfast_gateways.tables.topics.registry import AllowedRegistries
from tests.support.streams.registry import SchemaRegistry, record
from tests.support.streams.tables import TopicTable

MARKER = "__debezium_unavailable_value"


@pytest.fixture
def registry():
    with SchemaRegistry() as running:
        yield running


@pytest.fixture
def upserted(library, new_name):
    yield (made := TopicTable(library, new_name(), table_mode="upsert"))
    library.delete_topic(made.topic.name)


def use(pair, registry):
    pair.topic.configure(table_schema_registry=registry.url)
    access = AllowedRegistries([registry.url]).access("acme", registry.url)
    pair.write = partial(pair.write, registry=access)


def decimal(scale):
    return {"type": "bytes", "logicalType": "decimal", "precision": 12, "scale": scale}


def test_logical_types_widen_with_their_schemas(pair, registry):
    use(pair, registry)
    day = {"type": "int", "logicalType": "date"}
    first = registry.serializer(record("V", a=decimal(2), b="int", c=day))
    second = registry.serializer(record("V", a=decimal(4), b=decimal(2), c="string"))
    old = {"a": Decimal("1.25"), "b": 5, "c": date(2027, 1, 1)}
    new = {"a": Decimal("0.0001"), "b": Decimal("5.25"), "c": "soon"}
    for value in (first(old), second(new), first(old)):
        pair.produce(value)
        assert not pair.write()["error_rows"]
    assert pair.types() == {"a": "decimal(38, 4)", "b": "decimal(38, 2)", "c": "json"}
    old["c"] = "2027-01-01"
    assert pair.values() == [old, new, old]


def test_plain_bytes_have_no_length(pair, registry):
    use(pair, registry)
    pair.produce(registry.serializer({"type": "bytes"})(b"\x04ab"))
    pair.write()
    assert pair.fields() == [{"value": b"\x04ab"}]


def test_a_pass_decodes_a_bounded_amount(pair, registry, monkeypatch):
    use(pair, registry)
    monkeypatch.setattr(decoding, "_TEXT_BYTES_MAX", 20)
    write = registry.serializer(record("V", n="int"))
    pair.produce(*(write({"n": it}) for it in range(5)))
    assert list(iter(lambda: pair.write()["rows"], 0)) == [3, 2]
    assert pair.fields() == [{"n": it} for it in range(5)]


def test_changes_that_could_not_be_read_are_applied_later_in_order(upserted, registry):
    row = record("Row", id="int", body="string")
    value = registry.serializer(record("Envelope", after=["null", row], op="string"))
    key = registry.serializer(record("Key", id="int"))

    def change(op, number, body=None):
        after = body and {"id": number, "body": body}
        return Record(value({"op": op, "after": after}), number and key({"id": number}))

    sent = [change("c", 1, "a"), change("t", None), change("c", 2, "b"), change("u", 2, MARKER)]
    upserted.topic.produce_many([*sent, change("c", 3, "c"), Record(None, key({"id": 3}))])
    assert upserted.write()["error_rows"] == 5
    use(upserted, registry)
    assert not upserted.reparse()["error_rows"]
    assert upserted.fields() == [{"id": 2, "body": "b"}]

    unknown = (len(registry.schemas) + 1).to_bytes(5)
    upserted.topic.produce_many([Record(unknown + b'{"id": 2, "body": "new"}', key({"id": 2}))])
    upserted.topic.produce_many([change("u", 2, MARKER)])
    assert upserted.write()["error_rows"] == 1
    assert registry.add({}, schemaType="JSON") == unknown
    assert not upserted.reparse()["error_rows"]
    assert upserted.fields() == [{"id": 2, "body": "new"}]


def test_keys_that_were_stored_as_bytes_stay_so(upserted, registry):
    key = registry.serializer(record("Key", id="int"))
    upserted.topic.produce_many(Record('{"v": 1}', key({"id": it})) for it in (1, 2))
    upserted.write()
    use(upserted, registry)
    upserted.topic.produce_many([Record('{"v": 2}', key({"id": 1})), Record(None, key({"id": 2}))])
    upserted.write()
    assert upserted.fields() == [{"v": 2}] and not registry.requests


def test_each_form_of_an_unavailable_value_keeps_the_previous_one(upserted):
    kinds = {"ids": pa.list_(pa.uuid()), "pairs": pa.map_(pa.string(), pa.string())}
    upserted.declare(pa.schema(kinds))
    first = {"ids": [str(UUID(int=1))], "pairs": {"k": "v"}, "numbers": [1, 2], "raw": "Ymln"}
    second = {
        "ids": ["b68a35a7-17ad-35b3-af2a-ae46edb4545a"],
        "pairs": {MARKER: MARKER},
        "numbers": [*MARKER.encode()],
        "raw": "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    }
    for value in (first, second):
        upserted.topic.produce(json.dumps(value), key="k")
        upserted.write()
    assert upserted.values() == [first | {"ids": [UUID(int=1)]}]


def test_a_local_cluster_stores_no_password():
    with pytest.raises(InvalidArgument, match="must be in a file") as raised:
        LocalLayout(schema_registries=["https://key:secret@registry.example.com"])
    assert "secret" not in str(raised.value)
