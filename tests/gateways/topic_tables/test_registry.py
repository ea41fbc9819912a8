"""Values in Confluent's framing are read with the schemas of an allowed registry."""

import json
import random
import socket
from base64 import b64encode
from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import pytest
from confluent_kafka.schema_registry.json_schema import JSONSerializer

from holdfast.errors import ConfigInvalid, FailedPrecondition, Unavailable
from holdfast_gateways.tables.topics.decoding import decoded
from holdfast_gateways.tables.topics.registry import AllowedRegistries, registry_of
from tests.support.streams.registry import SchemaRegistry, record, records_of, types_of

ID = "123e4567-e89b-12d3-a456-426614174000"
AT = datetime(2026, 1, 31, 12, 0, 1, 250_000, UTC)
NODE = record("Node", n="long", next=["null", "Node"])


@pytest.fixture
def registry():
    with SchemaRegistry() as running:
        yield running


def logical(kind, name, **more):
    return {"type": kind, "logicalType": name, **more}


def connect(kind, name):
    return {"type": kind, "connect.name": f"io.debezium.{name}"}


def read(client, *values):
    """Returns the document of each value, or its error."""
    result = decoded(records_of(values), client, False)
    pairs = zip(result.texts.to_pylist(), result.records["_record_error"].to_pylist(), strict=True)
    return [error if text is None else json.loads(text) for text, error in pairs]


VARIABLE = record("V", scale="int", value="bytes") | connect("record", "data.VariableScaleDecimal")
CASES = [
    ("int", -5, -5, "long"),
    ("long", 2**63 - 1, 2**63 - 1, "long"),
    ("float", 0.1, 0.1, "double"),
    ("double", float("inf"), float("inf"), "double"),
    ("boolean", True, True, "boolean"),
    (["null", "string"], 'é"', 'é"', "string"),
    ("bytes", b"\1\2", "\\x0102", "binary"),
    ({"type": "fixed", "name": "F", "size": 1}, b"\xff", "\\xff", "binary"),
    ({"type": "enum", "name": "E", "symbols": ["A", "B"]}, "B", "B", "string"),
    (
        logical("bytes", "decimal", precision=38, scale=9),
        Decimal("-1e-9"),
        "-0.000000001",
        "decimal(38, 9)",
    ),
    (logical("bytes", "decimal", precision=50), Decimal(10**49), str(10**49), "string"),
    (logical("string", "uuid"), UUID(ID), ID, "uuid"),
    (logical("fixed", "uuid", size=16) | {"name": "U"}, UUID(ID).bytes, ID, "uuid"),
    (logical("int", "date"), date(1969, 12, 31), "1969-12-31", "date"),
    (logical("long", "time-micros"), time(1, 2, 3, 4), "01:02:03.000004", "time"),
    (logical("long", "timestamp-millis"), AT, "2026-01-31T12:00:01.250Z", "timestamptz"),
    (logical("long", "local-timestamp-micros"), 1, "1970-01-01T00:00:00.000001", "timestamp"),
    (logical("long", "unheard-of"), 1, 1, "long"),
    (connect("int", "time.Date"), 1, "1970-01-02", "date"),
    (
        connect("long", "time.Timestamp"),
        253_402_300_800_000,
        "10000-01-01T00:00:00.000",
        "timestamp",
    ),
    (connect("long", "time.NanoTimestamp"), -1, "1969-12-31T23:59:59.999999999", "timestamp"),
    (connect("long", "time.MicroTime"), 1, "00:00:00.000001", "time"),
    (connect("string", "time.ZonedTimestamp"), AT.isoformat(), AT.isoformat(), "timestamptz"),
    (VARIABLE, {"scale": 2, "value": b"\0\x9c"}, "1.56", "string"),
    ({"type": "array", "items": ["null", "float"]}, [0.3, None], [0.3, None], "list<double>"),
    ({"type": "map", "values": "bytes"}, {"a": b""}, {"a": "\\x"}, "map<string, binary>"),
    (["string", logical("int", "date")], date(2026, 1, 2), "2026-01-02", None),
    (
        NODE,
        {"n": 1, "next": {"n": 2, "next": None}},
        {"n": 1, "next": {"n": 2, "next": None}},
        "struct<n: long>",
    ),
]


def test_avro_values_and_types(registry):
    names = [f"f{at}" for at in range(len(CASES))]
    schemas, values, texts, kinds = (
        dict(zip(names, it, strict=True)) for it in zip(*CASES, strict=True)
    )
    value = registry.serializer(record("All", **schemas))(values)
    assert read(registry.client(), value) == [texts]
    result = decoded(records_of([value]), registry.client(), False)
    assert types_of(result) == {name: kind for name, kind in kinds.items() if kind}


def test_each_value_is_read_with_its_own_schema(registry):
    old = registry.serializer(record("R", n="int"))
    new = registry.serializer(record("R", n="double", s="string"))
    checked = registry.serializer({"type": "object", "title": "R"}, JSONSerializer)
    values = old({"n": 1}), new({"n": 1.5, "s": "x"}), checked({"n": 2**64 - 1}), b'{"n": 3}'
    expected = [{"n": 1}, {"n": 1.5, "s": "x"}, {"n": 2**64 - 1}, {"n": 3}]
    assert read(registry.client(), *values, *values) == expected * 2


def test_a_value_that_is_no_record_is_a_field(registry):
    avro, plain = registry.add('"long"') + b"\2", registry.add({}, schemaType="JSON") + b"[1.5]"
    assert read(registry.client(), avro, plain) == [{"value": 1}, {"value": [1.5]}]
    assert types_of(decoded(records_of([avro]), registry.client(), False)) == {"value": "long"}


def test_references_are_followed(registry):
    def refers(*subjects):
        return [{"name": it, "subject": it, "version": 1} for it in subjects]

    registry.add(record("a.Day", day=logical("int", "date")), "a/day")
    registry.add(record("a.Span", start="Day"), "span", references=refers("a/day"))
    frame = registry.add(record("R", x="a.Span", y="a.Day"), references=refers("span", "a/day"))
    union = registry.add(["a.Day", "a.Span"], references=refers("a/day", "span"))
    day = {"day": "1970-01-02"}
    found = read(registry.client(), frame + b"\2\2", union + b"\0\2")
    assert found == [{"x": {"start": day}, "y": day}, day]


def test_an_unreadable_value_says_why(registry):
    text, doubling = registry.add(record("R", s="string")), record("D0")
    for depth in range(1, 60):
        doubling = record(f"D{depth}", a=doubling, b=f"D{depth - 1}")
    nulls = registry.add({"type": "array", "items": "null"})
    cases = {
        b"\0\0\0\1\0x": "schema id 256: the schema cannot be used: the registry does not have",
        b"\0\1": "no valid schema id",
        b"\0\xff\0\0\0x": "no valid schema id",
        registry.add("message M {}", schemaType="PROTOBUF") + b"\0": "its format is PROTOBUF",
        text + b"\x08ab": "it ends too early",
        text + b"\2abc": "2 bytes are left",
        text + b"\2\xff": "utf-8",
        registry.add("{") + b"\0": "the schema cannot be used",
        registry.add(" " * (4 << 20)) + b"\0": "larger than 4 MiB",
        registry.add(record("R", x="Missing")) + b"\0": "Missing",
        registry.add({}, schemaType="JSON") + b"nonsense": "Expecting value",
        nulls + b"\x80" * 8 + b"\x20\0": "array items",
        nulls + b"\x80\x80\x80\x08\0": "it expands",
        registry.add(doubling): "it expands",
        registry.add(NODE) + b"\0\2" * 100_000: "recursion",
    }
    *errors, good = read(registry.client(), *cases, text + b"\2a")
    assert good == {"s": "a"}
    for expected, error in zip(cases.values(), errors, strict=True):
        assert expected in error


def test_unknown_ids_cost_few_requests_and_no_good_value(registry):
    generator, good = random.Random(1), registry.add('"long"') + b"\2"
    garbage = [generator.randrange(2, 1 << 31).to_bytes(5) + b"x" for _ in range(5000)]
    found = read(registry.client(), *garbage, good, good)
    assert found[-1] == {"value": 1}
    assert all("the schema cannot be used" in it for it in found[:-2])
    assert len(registry.requests) < 110


def test_without_a_registry_only_framed_values_are_errors():
    values = [b"\0\0\0\0\7x", b"\0\0\0\0\7", bytes(8), b"\0\1\0\0\0x", b"", None, b"{}", b"{}"]
    result = decoded(records_of(values, errors=[None] * 7 + ["earlier"]), None, False)
    assert result.texts.to_pylist() == [None, *values[1:-1], None]
    first, *others = result.records["_record_error"].to_pylist()
    assert "table_schema_registry" in first
    assert others == [None] * 6 + ["earlier"]


def test_plain_values_are_not_copied():
    records = records_of([b'{"schema": null, "payload": {"op": "d", "before": {}}}', None])
    result = decoded(records, None, False)
    assert (
        result.texts.buffers()[2].address == records["_record_value"].chunk(0).buffers()[2].address
    )
    assert (result.records, result.types, result.actions) == (records, [], None)


@pytest.mark.parametrize("status", [200, 302, 401, 403, 404, 429, 500])
def test_a_registry_that_fails_makes_the_table_wait(registry, status):
    value = registry.add('"long"') + b"\2"
    registry.failure = status, {"error_code": status, "message": "its own words"}
    with pytest.raises(Unavailable, match=rf"not send schemas/ids/1 \(HTTP status {status}\)$"):
        read(registry.client(), value)
    assert len(registry.requests) == 1
    registry.failure = None
    assert read(registry.client(), value) == [{"value": 1}]


def test_a_registry_that_is_down_makes_the_table_wait(registry):
    registry.__exit__()
    with pytest.raises(Unavailable, match="Connection refused"):
        read(registry.client(), b"\0\0\0\0\1x")


def test_a_registry_that_never_responds_makes_the_table_wait(monkeypatch):
    monkeypatch.setattr("holdfast_gateways.tables.topics.registry._REQUEST_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        client = registry_of(url, AllowedRegistries([url]).access("acme", url))
        with pytest.raises(Unavailable, match="TimeoutError"):
            read(client, b"\0\0\0\0\1x")


def test_no_proxy_is_used_and_tenants_share_no_cache(registry, monkeypatch):
    value = registry.add('"long"') + b"\2"
    with SchemaRegistry() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.setenv("no_proxy", "")
        for tenant in ("acme", "acme", "other"):
            assert read(registry.client(tenant), value) == [{"value": 1}]
    assert (len(registry.requests), proxy.requests) == (2, [])


def test_only_the_whole_url_of_an_entry_is_allowed():
    allowed = AllowedRegistries(["https://r.example/api/", "acme=http://[::1]:8081"])
    for url in ("HTTPS://R.example:443/api", "http://[::1]:8081/"):
        assert registry_of(url, allowed.access("acme", url))
    refused = (
        "/api/x",
        "/api/../x",
        "/API",
        "",
        "/api?x",
        "/api#",
        ".test/api",
        ":444/api",
        "@x/api",
    )
    others = "http://r.example/api", "https://me:secret@r.example/api", "http://[::1]:8081"
    for url in (*(f"https://r.example{it}" for it in refused), *others):
        with pytest.raises(FailedPrecondition, match="--schema-registry") as raised:
            registry_of(url, allowed.access("other", url))
        assert "secret" not in str(raised.value)
    with pytest.raises(FailedPrecondition):  # The setting has changed since the claim.
        registry_of("https://x.example", allowed.access("acme", "https://r.example/api"))
    assert AllowedRegistries().access("acme", "https://r.example") is None
    assert registry_of("", None) is None


def test_credentials_come_from_a_file_and_serve_one_tenant(registry, tmp_path):
    url, value = registry.url, registry.add('"long"') + b"\2"
    with_secret = url.replace("//", "//key:s3/cr+t=%25@")
    (tmp_path / "entries").write_text(f"acme={with_secret}\n\n{url}\n")
    allowed = AllowedRegistries([f"file:{tmp_path}/entries"])
    for tenant in ("acme", "other"):
        read(registry_of(url, allowed.access(tenant, url)), value)
    basic = f"Basic {b64encode(b'key:s3/cr+t=%').decode()}"
    assert [header for _, header in registry.requests] == [basic, None]
    for option in (with_secret, "ftp://key:s3@r.example", f"file:{tmp_path}/missing", ""):
        with pytest.raises(ConfigInvalid, match="--schema-registry") as raised:
            AllowedRegistries([option])
        assert "key:s3" not in str(raised.value)
