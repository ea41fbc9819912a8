"""The schema of a topic's table, with the facts about its fields that Iceberg cannot express."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import count
from typing import Any

from pydantic import BaseModel
from pyiceberg import types as t
from pyiceberg.schema import Schema, assign_fresh_schema_ids, index_by_name
from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata

from holdfast_gateways.tables.topics import marks

_INFERRED_FIELDS, _UNTYPED_FIELDS = "holdfast.inferred-fields", "holdfast.untyped-fields"
_VARYING_KEYS = "holdfast.varying-keys"
_INFERRED_IN_0_4 = t.BooleanType | t.LongType | t.DoubleType | t.StringType
_INFERRED_IN_0_4 |= t.StructType | t.ListType


class Layout(BaseModel, frozen=True):
    """The columns of a table. The sets hold field ids."""

    columns: Schema
    last_id: int
    inferred: frozenset[int]
    """The fields whose types follow their values. All others are declared."""
    json_text: frozenset[int]
    untyped: frozenset[int]
    """The elements of lists and the values of maps that have held nothing but nulls so far."""
    has_varying_keys: bool
    """Whether the top-level objects have had ever new keys."""
    partition_names: frozenset[str]
    """Iceberg's Java library cannot load a table that has another column with such a name."""

    @classmethod
    def of(cls, metadata: TableMetadata) -> Layout:
        schema, inferred = metadata.schema(), marks.field_ids(metadata, _INFERRED_FIELDS)
        if _INFERRED_FIELDS not in metadata.properties and marks.topics_of(metadata):
            inferred = _inferred_by_release_0_4(metadata)
        partitions = [field for it in metadata.partition_specs for field in it.fields]
        fixed = {it.source_id for it in partitions}
        fixed |= {field.source_id for it in metadata.sort_orders for field in it.fields}
        return cls(
            columns=schema,
            last_id=metadata.last_column_id,
            inferred=frozenset(
                it.field_id
                for it in descendants(schema.fields)
                if it.field_id in inferred
                and fixed.isdisjoint(each.field_id for each in descendants([it]))
            ),
            json_text=frozenset(marks.field_ids(metadata, marks.JSON_FIELDS)),
            untyped=frozenset(marks.field_ids(metadata, _UNTYPED_FIELDS)),
            has_varying_keys=_VARYING_KEYS in metadata.properties,
            partition_names=frozenset(it.name.lower() for it in partitions),
        )

    def updates(self, metadata: TableMetadata) -> list[u.TableUpdate]:
        """Returns the updates that give a table this layout."""
        sets = self.inferred, self.json_text, self.untyped
        names = _INFERRED_FIELDS, marks.JSON_FIELDS, _UNTYPED_FIELDS
        wanted = {name: marks.listed(it) for name, it in zip(names, sets, strict=True)}
        wanted |= {_VARYING_KEYS: "true"} if self.has_varying_keys else {}
        updates: list[u.TableUpdate] = []
        if not wanted.items() <= metadata.properties.items():
            updates.append(u.SetPropertiesUpdate(updates=wanted))
        if self.columns != metadata.schema():
            updates.append(u.AddSchemaUpdate.model_validate({"schema": self.columns}))
            updates.append(u.SetCurrentSchemaUpdate.model_validate({"schema-id": -1}))
        return updates

    def with_fields(
        self,
        fields: Sequence[t.NestedField],
        inferred: Iterable[int] = (),
        json_text: Iterable[int] = (),
        untyped: Iterable[int] = (),
    ) -> Layout:
        """Returns a layout with other top-level fields, and with further ids in its sets."""
        old = self.columns
        ids = frozenset(it.field_id for it in descendants(fields))
        return Layout(
            columns=Schema(
                *fields, schema_id=old.schema_id, identifier_field_ids=old.identifier_field_ids
            ),
            last_id=max(self.last_id, *ids),
            inferred=ids & self.inferred.union(inferred),
            json_text=self.json_text | ids.intersection(json_text),
            untyped=ids & self.untyped.union(untyped),
            has_varying_keys=self.has_varying_keys,
            partition_names=self.partition_names,
        )

    def with_columns(self, wanted: Iterable[t.NestedField]) -> Layout:
        """Adds those of the columns that it lacks, with new ids."""
        names = {it.name for it in self.columns.fields}
        lacking = self._renumbered(it for it in wanted if it.name not in names)
        extra = [children(it.field_type)[1].field_id for it in lacking if it.name == marks.EXTRA]
        fields = [*self.columns.fields, *lacking]
        return self.with_fields(fields, json_text=extra) if lacking else self

    def with_type(self, field_id: int, kind: t.IcebergType, is_json: bool) -> Layout:
        """Declares the type of a field. Unless that is its type already, the field is replaced."""
        old = self.columns.find_field(field_id)
        if old.field_type == kind and is_json == (field_id in self.json_text):
            sets = {"inferred": self.inferred - {field_id}, "untyped": self.untyped - {field_id}}
            return self.model_copy(update=sets)
        (new,) = self._renumbered([old.model_copy(update={"field_type": kind})])

        def replaced(field: t.NestedField) -> t.NestedField:
            return new if field.field_id == field_id else with_children(field, replaced)

        fields = [*map(replaced, self.columns.fields)]
        return self.with_fields(fields, json_text=[new.field_id] * is_json)

    def replaced_in(self, new: Layout) -> set[int]:
        """Returns the ids of the fields that another layout has replaced."""
        return set(self.columns.field_ids - new.columns.field_ids)

    def _renumbered(self, fields: Iterable[t.NestedField]) -> Sequence[t.NestedField]:
        ids = count(self.last_id + 1)
        return assign_fresh_schema_ids(Schema(*fields), lambda: next(ids)).fields


def _inferred_by_release_0_4(metadata: TableMetadata) -> set[int]:
    """That release kept no list, so each field that it could have added counts as inferred."""
    first = min(metadata.schemas, key=lambda it: it.schema_id)
    return {
        field.field_id
        for field in descendants(metadata.schema().fields)
        if field.field_id not in first.field_ids
        and all(
            isinstance(it.field_type, _INFERRED_IN_0_4) and not it.required
            for it in descendants([field])
        )
    }


def origins(metadata: TableMetadata) -> dict[int, int]:
    """Returns, for each field that a table has had, the id that it had before any retyping."""
    found: dict[int, int] = {}
    before: dict[str, int] = {}
    for schema in sorted(metadata.schemas, key=lambda it: it.schema_id):
        ids = {*(now := index_by_name(schema)).values()}
        for name, field_id in now.items():
            is_replaced = name in before and before[name] not in ids
            found.setdefault(field_id, found[before[name]] if is_replaced else field_id)
        before = now
    return found


def children(kind: t.IcebergType) -> Sequence[t.NestedField]:
    """Returns the fields of a struct, the element of a list, or the key and the value of a map."""
    if isinstance(kind, t.ListType):
        return [kind.element_field]
    if isinstance(kind, t.MapType):
        return [kind.key_field, kind.value_field]
    return kind.fields if isinstance(kind, t.StructType) else ()


def descendants(fields: Iterable[t.NestedField]) -> Iterator[t.NestedField]:
    """Yields the fields, and all that are nested in them."""
    for field in fields:
        yield field
        yield from descendants(children(field.field_type))


def with_children(
    field: t.NestedField, change: Callable[[t.NestedField], t.NestedField]
) -> t.NestedField:
    """Returns a field in which `change` has been applied to each child."""
    kind: Any = field.field_type
    match kind, [*map(change, children(kind))]:
        case t.StructType(), fields:
            kind = t.StructType(*fields)
        case t.ListType(), [it]:
            kind = t.ListType(it.field_id, it.field_type, it.required)
        case t.MapType(), [key, it]:
            kind = t.MapType(key.field_id, key.field_type, it.field_id, it.field_type, it.required)
    return field.model_copy(update={"field_type": kind})
