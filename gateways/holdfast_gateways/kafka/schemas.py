"""The fields of each version of a request or response, mostly taken from `kio`."""

from __future__ import annotations

import dataclasses
import struct
import typing
from collections.abc import Mapping
from functools import cache
from typing import Any, NamedTuple

from kio.index import load_request_schema, load_response_schema

NO_UUID = bytes(16)
NUMBERS = {
    kind: struct.Struct(f">{code}")
    for code, kinds in {
        "?": ["bool"],
        "b": ["int8"],
        "h": ["int16", "error_code"],
        "i": ["int32", "timedelta_i32"],
        "q": ["int64", "timedelta_i64", "datetime_i64"],
        "16s": ["uuid"],
    }.items()
    for kind in kinds
}
"""The binary formats of Kafka's fixed-size types, by type name."""


class Field(NamedTuple):
    """A field of a message. Tagged fields, which are optional, are neither read nor written."""

    name: str
    kind: Any
    """Kafka's name of a primitive type, or the fields of a structure."""
    is_array: bool = False
    is_nullable: bool = False
    default: Any = 0


class _Variant(NamedTuple):
    """A version that kio lacks, as its differences from one that kio has."""

    base: int
    without: str = ""
    """The names of the fields of `base` that this version lacks, separated by spaces."""
    request: Mapping[str, tuple[Field, ...]] = {}
    """The fields that this version adds, keyed by the name of the field that they follow."""
    response: Mapping[str, tuple[Field, ...]] = {}


_NO_TRANSACTIONS = "isolation_level last_stable_offset aborted_transactions"
_VARIANTS = {
    (0, 0): _Variant(3, "transactional_id log_append_time throttle_time"),
    (0, 1): _Variant(3, "transactional_id log_append_time"),
    (0, 2): _Variant(3, "transactional_id"),
    (1, 0): _Variant(4, f"{_NO_TRANSACTIONS} max_bytes throttle_time"),
    (1, 1): _Variant(4, f"{_NO_TRANSACTIONS} max_bytes"),
    (1, 2): _Variant(4, f"{_NO_TRANSACTIONS} max_bytes"),
    (1, 3): _Variant(4, _NO_TRANSACTIONS),
    (2, 0): _Variant(
        1,
        "timestamp offset",
        {"timestamp": (Field("timestamp", "int64"), Field("max_num_offsets", "int32"))},
        {"offset": (Field("old_style_offsets", "int64", is_array=True, default=()),)},
    ),
    (8, 0): _Variant(2, "generation_id_or_member_epoch member_id retention_time"),
    (8, 1): _Variant(2, "retention_time", {"committed_offset": (Field("timestamp", "int64"),)}),
    (9, 0): _Variant(1),
    (18, 5): _Variant(
        4,
        request={
            "client_software_version": (
                Field("cluster_id", "string", is_nullable=True),
                Field("node_id", "int32"),
            )
        },
    ),
    (19, 0): _Variant(2, "throttle_time validate_only error_message"),
    (19, 1): _Variant(2, "throttle_time"),
    (20, 0): _Variant(1, "throttle_time"),
    (32, 0): _Variant(
        1,
        "include_synonyms config_source synonyms",
        response={"read_only": (Field("is_default", "bool"),)},
    ),
    (35, 0): _Variant(1),
    (42, 3): _Variant(
        2, response={"error_code": (Field("error_message", "string", False, True, None),)}
    ),
}
"""The versions that kio lacks, by API key and version."""


@cache
def schema_of(key: int, version: int, is_request: bool) -> tuple[tuple[Field, ...], bool]:
    """Returns the fields of a message, and whether it has the flexible encoding."""
    variant = _VARIANTS.get((key, version), _Variant(version))
    schema: Any = (load_request_schema if is_request else load_response_schema)(key, variant.base)
    added = variant.request if is_request else variant.response

    def fields_of(structure: Any) -> tuple[Field, ...]:
        fields: list[Field] = []
        for it in dataclasses.fields(structure):
            if "tag" not in it.metadata and it.name not in variant.without.split():
                fields.append(field_of(it))
            fields += added.get(it.name, ())
        return tuple(fields)

    def field_of(field: dataclasses.Field[Any]) -> Field:
        annotation: Any = field.type
        if is_nullable := type(None) in typing.get_args(annotation):
            annotation = typing.get_args(annotation)[0]
        is_array = typing.get_origin(annotation) is tuple
        kind = field.metadata.get("kafka_type") or fields_of(typing.get_args(annotation)[0])
        default: Any = None if is_nullable else () if is_array else "" if kind == "string" else b""
        if kind == "uuid":
            default = NO_UUID
        elif not is_array and kind in NUMBERS:
            default = field.default if isinstance(field.default, int) else -1 if is_nullable else 0
        return Field(field.name, kind, is_array, is_nullable, default)

    return fields_of(schema), schema.__flexible__
