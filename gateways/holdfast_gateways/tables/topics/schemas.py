"""The types and values of Avro's and Kafka Connect's schemas, which have nearly the same form."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Iterator, Sequence
from decimal import Decimal
from io import BytesIO
from typing import Any
from uuid import UUID

import fastavro
import numpy as np
from pyiceberg import types as t

_DATE, _TIME, _LOCAL, _UTC = t.DateType(), t.TimeType(), t.TimestampType(), t.TimestamptzType()
_CONNECT, _DEBEZIUM = "org.apache.kafka.connect.data.", "io.debezium."
_DECIMALS = ("decimal", f"{_CONNECT}Decimal")
_VARIABLE_DECIMAL = f"{_DEBEZIUM}data.VariableScaleDecimal"
_TIMES: dict[str, tuple[t.IcebergType, Any]] = {
    **dict.fromkeys(("date", f"{_CONNECT}Date", f"{_DEBEZIUM}time.Date"), (_DATE, "D")),
    f"{_CONNECT}Time": (_TIME, "ms"),
    f"{_CONNECT}Timestamp": (_UTC, "ms"),
}
"""The type and unit of each logical type that counts time in an integer."""
for _unit, _avro, _prefix in (
    ("ms", "millis", ""),
    ("us", "micros", "Micro"),
    ("ns", "nanos", "Nano"),
):
    _TIMES[f"time-{_avro}"] = _TIMES[f"{_DEBEZIUM}time.{_prefix}Time"] = _TIME, _unit
    _TIMES[f"timestamp-{_avro}"] = _UTC, _unit
    _TIMES[f"local-timestamp-{_avro}"] = _LOCAL, _unit
    _TIMES[f"{_DEBEZIUM}time.{_prefix}Timestamp"] = _LOCAL, _unit
_TYPES: dict[str, t.IcebergType] = {
    **{name: kind for name, (kind, _) in _TIMES.items()},
    **dict.fromkeys(("int", "long", "int8", "int16", "int32", "int64"), t.LongType()),
    **dict.fromkeys(("float", "double"), t.DoubleType()),
    **dict.fromkeys(("string", "enum", _VARIABLE_DECIMAL), t.StringType()),
    **dict.fromkeys(("bytes", "fixed"), t.BinaryType()),
    **dict.fromkeys(("uuid", f"{_DEBEZIUM}data.Uuid"), t.UUIDType()),
    f"{_DEBEZIUM}time.ZonedTimestamp": _UTC,
    "boolean": t.BooleanType(),
}
_NODES_MAX, _DEPTH_MAX = 5000, 32
_HOOK = "holdfast"


def type_of(schema: Any, named: dict[str, Any]) -> Any:
    """Returns a schema's Iceberg type, without the parts that have no single or finite type."""
    return _type(schema, named, (), iter(range(_NODES_MAX, 0, -1)))


def _type(schema: Any, named: dict[str, Any], path: tuple[Any, ...], left: Iterator[int]) -> Any:
    def inner(child: Any) -> Any:
        return _type(child, named, (*path, id(schema)), left)

    if isinstance(schema, str):
        schema = named.get(schema, {"type": schema})
    if id(schema) in path or len(path) > _DEPTH_MAX or not next(left, 0):
        return None
    if isinstance(schema, list):
        branches = [it for it in schema if it not in ("null", {"type": "null"})]
        return inner(branches[0]) if len(branches) == 1 else None
    kind, meaning = schema["type"], _meaning(schema)
    if meaning in _DECIMALS:
        digits = schema.get("precision") or _parameters(schema).get("connect.decimal.precision", 0)
        fits = int(digits) <= 38 and 0 <= _scale(schema) <= 38
        return t.DecimalType(38, _scale(schema)) if fits else t.StringType()
    if found := _TYPES.get(meaning, _TYPES.get(kind)):
        return found
    if kind == "array" and (element := inner(schema["items"])):
        return t.ListType(0, element, element_required=False)
    has_text_keys = kind == "map" and inner(schema.get("keys", "string")) == t.StringType()
    if has_text_keys and (value := inner(schema["values"])):
        return t.MapType(0, t.StringType(), 0, value, value_required=False)
    fields = [
        t.NestedField(0, it.get("field" if kind == "struct" else "name"), found)
        for it in schema.get("fields", ())
        if (found := inner(it if kind == "struct" else it["type"]))
    ]
    return t.StructType(*fields) if fields else None


def _meaning(schema: dict[str, Any]) -> str:
    """Returns the name of a schema's logical type."""
    return str(schema.get("meaning", schema.get("name")))


def _parameters(schema: dict[str, Any]) -> Any:
    return schema.get("parameters") or schema.get("connect.parameters") or {}


def _scale(schema: dict[str, Any]) -> int:
    return int(schema.get("scale", _parameters(schema).get("scale", 0)))


def _logical(value: Any, schema: dict[str, Any]) -> Any:
    """Returns a value as JSON spells it, if its type needs that."""
    meaning = _meaning(schema)
    if meaning in _TIMES and isinstance(value, int):
        kind, unit = _TIMES[meaning]
        text = str(np.datetime64(value, unit))  # Unlike `datetime`, it has every year.
        if kind is _TIME:  # MySQL's times can be longer than a day.
            return text[11:] if text.startswith("1970-01-01T") else value
        return f"{text}Z" if kind is _UTC else text
    if meaning == _VARIABLE_DECIMAL:
        return _decimal(bytes.fromhex(value["value"][2:]), value["scale"])
    if isinstance(value, bytes):
        if meaning in _DECIMALS:
            return _decimal(value, _scale(schema))
        return str(UUID(bytes=value)) if meaning == "uuid" else f"\\x{value.hex()}"
    if schema["type"] == "float":
        return float(str(np.float32(value)))  # The shortest decimal form: 0.1, not 0.10000000149.
    return float(value) if schema["type"] == "double" else value  # Connect writes "NaN".


def _decimal(unscaled: bytes, scale: int) -> str:
    number = Decimal(f"{int.from_bytes(unscaled, signed=True)}e{-scale}")
    return format(number, "f" if abs(scale) <= 100 else "e")


def from_connect(value: Any, schema: dict[str, Any]) -> Any:
    """Converts the payload that Kafka Connect's JSON converter has written for a schema."""
    if isinstance(value, dict) and schema["type"] == "map":
        return {key: from_connect(it, schema["values"]) for key, it in value.items()}
    if isinstance(value, list) and schema["type"] == "array":
        return [from_connect(it, schema["items"]) for it in value]
    if isinstance(value, dict):
        fields = (it for it in schema.get("fields", ()) if it["field"] in value)
        value = value | {it["field"]: from_connect(value[it["field"]], it) for it in fields}
    elif isinstance(value, str) and schema["type"] == "bytes":
        value = b64decode(value, validate=True)
    return None if value is None else _logical(value, schema)


class AvroReader:
    """Reads values as `{"value": ...}`. `texts` has the schema, after those that it refers to."""

    def __init__(self, texts: Sequence[str]) -> None:
        fields = [{"name": "value", "type": self._hooked(json.loads(it))} for it in texts]
        named: dict[str, Any] = {}
        for field in fields:  # Only a record keeps the definitions of the names that it uses.
            outer = {"type": "record", "name": "_holdfast_value", "fields": [field]}
            self._schema = fastavro.parse_schema(outer, named)
        self.type, self._left_bytes = type_of(self._schema, named), 0
        self._is_bytes = json.loads(texts[-1]) in ("bytes", {"type": "bytes"})

    def read(self, data: bytes) -> Any:
        if self._is_bytes:  # Confluent's serializers write such a value without its length.
            return {"value": f"\\x{data.hex()}"}
        stream, self._left_bytes = BytesIO(data), (64 << 10) + 256 * len(data)
        value = fastavro.schemaless_reader(stream, self._schema)
        if stream.tell() < len(data):
            raise ValueError(f"{len(data) - stream.tell()} bytes are left after its end")
        return value

    def _hooked(self, schema: Any) -> Any:
        """Returns a schema for which fastavro calls `convert` instead of its own conversions."""
        if isinstance(schema, list):
            return [it if it == "null" else self._hooked(it) for it in schema]
        if schema in ("null", "float", "bytes"):
            schema = {"type": schema}
        if isinstance(schema, str):
            return schema
        schema = schema | {
            it: self._hooked(schema[it]) for it in ("items", "values") if it in schema
        }
        # Defaults do not matter to a reader of the writer's schema, and Java accepts invalid ones.
        fields = [
            {"name": it["name"], "type": self._hooked(it["type"])}
            for it in schema.get("fields", ())
        ]
        names = [it["name"] for it in fields] or [max(schema.get("symbols", [""]), key=len)]
        return schema | {
            "fields": fields,
            "meaning": schema.get("logicalType", schema.get("connect.name")),
            "logicalType": _HOOK,
            "reader": self,
            "text_bytes": sum(len(it) + 8 for it in names),
        }

    def convert(self, value: Any, schema: dict[str, Any]) -> Any:
        """Also counts names and nulls, of which a tiny value could have any number."""
        self._left_bytes -= schema["text_bytes"]
        if self._left_bytes < 0:
            raise ValueError("it expands to more than 256 times its size")
        return _logical(value, schema)


def _hook(value: Any, schema: Any, _: object) -> Any:
    return schema["reader"].convert(value, schema)


for _kind in ("null", "int", "long", "float", "bytes", "fixed", "enum", "record", "error"):
    fastavro.read.LOGICAL_READERS[f"{_kind}-{_HOOK}"] = _hook
