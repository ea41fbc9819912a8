"""Gateway processes read framed values, with only the registries that their option allows."""

from datetime import UTC, datetime
from decimal import Decimal

import pytest

import holdfast
from holdfast import Record
from tests.support.patience import PATIENT
from tests.support.streams.registry import SchemaRegistry, record
from tests.support.streams.tables import TopicTable

pytestmark = pytest.mark.process
AT = {"type": "long", "logicalType": "timestamp-micros"}
PRICE = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}


@pytest.fixture(scope="module")
def registry():
    with SchemaRegistry() as running:
        yield running


@pytest.fixture(scope="module")
def cluster(registry, tmp_path_factory):
    entries = tmp_path_factory.mktemp("registries") / "entries"
    entries.write_text(f"local={registry.url.replace('//', '//key:secret@')}\n")
    with (
        holdfast.local(serve=["sql"], schema_registries=[f"file:{entries}"]) as running,
        running.connect(timeouts=PATIENT) as opened,
    ):
        yield opened


def test_avro_values_become_columns_through_an_outage_and_a_schema_change(cluster, registry):
    pair = TopicTable(cluster, "orders", table_schema_registry=f"{registry.url}/")
    first = {"n": 1, "at": datetime(2026, 1, 31, tzinfo=UTC)}
    pair.produce(registry.serializer(record("Order", n="int", at=AT))(first))
    pair.catch_up()
    second, registry.failure = {"n": 2.5, "price": Decimal("19.25")}, (503, {})
    pair.produce(registry.serializer(record("Order", n="double", price=PRICE))(second))
    assert pair.problem().endswith(f"{registry.url} did not send schemas/ids/2 (HTTP status 503)")
    registry.failure = None
    pair.produce(b"\0\0\0\1\0unknown")
    pair.topic.configure(table_interval_ms=101)  # Any change retries at once.
    pair.catch_up()
    assert pair.fields() == [first, second, {}]
    assert pair.types() == {"n": "double", "at": "timestamptz", "price": "decimal(38, 2)"}
    assert pair.progress().error_rows == 1
    assert "the registry does not have schemas/ids/256" in pair.progress().error_example
    assert {header for _, header in registry.requests} == {"Basic a2V5OnNlY3JldA=="}


def test_debeziums_avro_gives_one_row_for_each_key(cluster, registry):
    pair = TopicTable(cluster, "people", table_mode="upsert", table_schema_registry=registry.url)
    row = record("Value", id="int", name="string")
    schema = record("Envelope", before=["null", row], after=["null", "Value"], op="string")
    value = registry.serializer(schema)
    old_key, new_key = (registry.serializer(record("Key", id=it)) for it in ("int", "long"))
    for key, changes in (old_key, ["c1a", "c2b", "c3c"]), (new_key, ["u1d", "d2b"]):
        for op, number, name in changes:
            fields = {
                "op": op,
                "before" if op == "d" else "after": {"id": int(number), "name": name},
            }
            pair.topic.produce_many([Record(value(fields), key=key({"id": int(number)}))])
        pair.catch_up()
    assert pair.fields() == [{"id": 3, "name": "c"}, {"id": 1, "name": "d"}]


def test_a_registry_that_is_not_allowed_is_never_called(cluster):
    with SchemaRegistry() as other:
        pair = TopicTable(cluster, "refused", table_schema_registry=other.url)
        pair.produce(other.add('"long"') + b"\2")
        assert "--schema-registry" in pair.problem()
        assert (pair.progress().lag_records, other.requests) == (1, [])
