"""The columns and the partitioning that a statement gives to a table."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from itertools import count

import pyarrow as pa
from pyiceberg import transforms
from pyiceberg.schema import Schema, assign_fresh_schema_ids
from pyiceberg.table import Transaction
from pyiceberg.table.update import AddSchemaUpdate, SetCurrentSchemaUpdate
from pyiceberg.types import UUIDType

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.engine.types import arrow_type
from holdfast_gateways.sql.sources.iceberg import arrow_schema, typed_schema
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.syntax.tokens import NUMBER, Edits, Tokens
from holdfast_gateways.sql.worker.json_fields import json_ids, mark_json, with_strings
from holdfast_gateways.sql.worker.storing import storable_schema
from holdfast_gateways.tables.corrections import stage

_UNENFORCED = re.compile(
    "AS|CHECK|CONSTRAINT|DEFAULT|FOREIGN|PRIMARY|REFERENCES|UNIQUE|COLLATE|GENERATED|ON|"
    "AUTO_?INCREMENT|IDENTITY|SET|OPTIONS|MATERIALIZED|EPHEMERAL|ALIAS|INVISIBLE|SRID|ASC|DESC|WITH"
)
_CONSTRAINTS = ("CHECK", "CONSTRAINT", "FOREIGN", "PRIMARY", "UNIQUE")
_ALLOWED = "CREATE TABLE takes names, types, NOT NULL and COMMENT"
_ALLOWED_IF_ADDED = "ADD COLUMN appends a column of nulls: it takes a name, a type and COMMENT"
_NOT_IF_ADDED = {"NOT": "NOT NULL", "FIRST": "FIRST", "AFTER": "AFTER", ".": "a nested field"}
_DECIMALS = dict.fromkeys(("DECIMAL", "NUMERIC", "DEC"), "DECIMAL(38, 10)")
"""Types without a precision. DuckDB's own default would round to three places."""
_TRANSFORMS = {"YEAR": "year", "MONTH": "month", "DAY": "day", "DATE": "day", "HOUR": "hour"}


def declared_schema(scope: Scope, columns: str, is_added: bool = False) -> pa.Schema:
    """Returns the schema for a list of column definitions."""
    tokens = Tokens(_in_duckdb_types(Tokens(columns)))
    allowed = _ALLOWED_IF_ADDED if is_added else _ALLOWED
    fields = []
    for item in tokens.items(0, len(tokens)):
        words = {tokens.words[at]: at for at in tokens.outermost(item.start + 1, item.stop)}
        if not words or tokens.words[item.start] in _CONSTRAINTS:
            raise InvalidArgument(f"{allowed}, but no constraint, and no name without a type")
        for word, at in words.items():
            if _UNENFORCED.fullmatch(word) and tokens.word(at + 1) != "TIME":
                raise InvalidArgument(f"{allowed}, but not {word}")
            if is_added and word in _NOT_IF_ADDED:
                raise InvalidArgument(f"{allowed}, but not {_NOT_IF_ADDED[word]}")
        end = min(words.get(it, item.stop) for it in ("NOT", "NULL", "COMMENT"))
        declared = scope.session.type(tokens.text(item.start + 1, end))
        comment = {"doc": tokens.string(words["COMMENT"] + 1) or ""} if "COMMENT" in words else {}
        name = tokens.name(item.start)
        fields.append(pa.field(name, arrow_type(declared), "NOT" not in words, comment))
    return storable_schema(pa.schema(fields))


def _in_duckdb_types(tokens: Tokens) -> str:
    """Rewrites the types of column definitions that Spark spells differently."""
    edits: Edits = {}
    closers: list[str] = []
    for at, word in enumerate(tokens.words):
        following = tokens.word(at + 1)
        if word == "ARRAY" and following == "<":
            edits |= {at: " ", at + 1: ""}
            closers.append("[]")
        elif word in ("MAP", "STRUCT") and following == "<":
            edits[at + 1] = "("
            closers.append(")")
        elif word == ">" and closers:
            edits[at] = closers.pop()
        elif word == ":":
            edits[at] = " "
        elif word in _DECIMALS and following in ("", ",", ")", ">", "[", "NOT", "NULL", "COMMENT"):
            edits[at] = _DECIMALS[word]
    return tokens.edited(edits)


def redefine(
    transaction: Transaction, schema: pa.Schema, partitioning: Sequence[str] | None
) -> None:
    """Changes the columns and partitioning of a table whose rows are all being replaced.

    A column with the same name and type is kept. If `partitioning` is not given, the partition
    fields on those columns are kept too.
    """
    old = transaction.table_metadata.schema()
    new = assign_fresh_schema_ids(with_strings(schema))
    before, after = (
        arrow_schema(transaction.table_metadata),
        typed_schema(new, json_ids(schema, new)),
    )
    kept = {it.name for it in before if it in after}
    gone = [
        it.name
        for it in transaction.table_metadata.spec().fields
        if partitioning or (before != after and old.find_column_name(it.source_id) not in kept)
    ]
    if gone and before != after and transaction.table_metadata.format_version == 1:
        raise InvalidArgument("in format version 1, a partition's column must stay: DROP the table")
    if gone:
        with transaction.update_spec() as spec:
            for name in gone:
                spec.remove_field(name)
    if before != after:
        _set_columns(transaction, new, kept)
        mark_json(transaction, schema)
    if partitioning:
        with transaction.update_spec() as spec:
            for item in partitioning:
                column, transform = _partition_field(Tokens(item))
                if column not in transaction.table_metadata.schema().column_names:
                    raise InvalidArgument(f"PARTITIONED BY names {column!r}, which is no column")
                kind = transaction.table_metadata.schema().find_type(column)
                if kind == UUIDType() and transform == transforms.IdentityTransform():
                    raise InvalidArgument(f"partition by the UUID {column} as bucket(N, {column})")
                spec.add_field(column, transform)


def _set_columns(transaction: Transaction, new: Schema, kept: Collection[str]) -> None:
    metadata = transaction.table_metadata
    ids = count(metadata.last_column_id + 1)
    fresh = assign_fresh_schema_ids(new, lambda: next(ids))
    old = {field.name: field for field in metadata.schema().fields if field.name in kept}
    fields = [
        old.get(it.name, it).model_copy(update={"required": it.required}) for it in fresh.fields
    ]
    schema = Schema(*fields, schema_id=max(it.schema_id for it in metadata.schemas) + 1)
    added = AddSchemaUpdate.model_validate({"schema": schema})
    stage(transaction, added, SetCurrentSchemaUpdate.model_validate({"schema-id": -1}))


def _partition_field(tokens: Tokens) -> tuple[str, transforms.Transform[object, object]]:
    match tokens.words:
        case [_]:
            at, transform = 0, "identity"
        case [name, "(", _, ")"] if name.removesuffix("S") in _TRANSFORMS:
            at, transform = 2, _TRANSFORMS[name.removesuffix("S")]
        case ["BUCKET" | "TRUNCATE" as name, "(", first, ",", last, ")"] if NUMBER in (first, last):
            at, size = (4, tokens.texts[2]) if first == NUMBER else (2, tokens.texts[4])
            if not size.isdecimal() or not 0 < int(size) < 2**31:
                raise InvalidArgument(f"{tokens.sql} needs a whole number above 0")
            transform = f"{name.lower()}[{size}]"
        case _:
            raise InvalidArgument(
                f"PARTITIONED BY cannot take {tokens.sql!r}, only COLUMN, year(COLUMN), month, "
                "day, hour, bucket(N, COLUMN) and truncate(N, COLUMN)"
            )
    return tokens.name(at), transforms.parse_transform(transform)
