"""Answers the commands with which Flight SQL clients browse. The specification has the schemas."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Any

import pyarrow as pa

from holdfast_gateways.sql.engine.types import client_schema
from holdfast_gateways.sql.sources import catalog
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_kvstore.version import VERSION
from holdfast_proto import flight_pb2 as pb

_TEXT = pa.string()
_SQL_INFO: dict[int, str | bool | int] = {
    0: "Holdfast",
    1: VERSION,
    2: pa.__version__,
    3: False,  # Whether the server is read-only.
    4: True,  # Whether it takes SQL.
    5: False,  # Whether it takes Substrait plans.
    8: 1,  # Transactions can be begun. Otherwise, ADBC would silently ignore a rollback.
    9: False,  # Whether CancelFlightInfo is supported.
    10: True,  # Whether bulk ingest is supported.
    11: False,  # Whether bulk ingest is supported in transactions.
    500: False,  # Whether catalogs can be created and dropped.
    501: True,  # Whether schemas can be created and dropped.
    502: True,  # Whether tables can be created and dropped.
    504: '"',  # The quote character of identifiers.
    513: "\\",  # The escape character of patterns.
    529: "namespace",  # The term for a schema.
    531: "volume",  # The term for a catalog.
    532: True,  # Whether a qualified name starts with the catalog.
    563: False,  # Whether SQL transactions are supported.
    564: 1,  # The supported isolation levels: none.
}
_INFO_TYPES = {
    "string_value": _TEXT,
    "bool_value": pa.bool_(),
    "bigint_value": pa.int64(),
    "int32_bitmask": pa.int32(),
    "string_list": pa.list_(_TEXT),
    "int32_to_int32_list_map": pa.map_(pa.int32(), pa.list_(pa.int32())),
}
_NUMBERS = {"key_sequence": pa.int32(), "update_rule": pa.uint8(), "delete_rule": pa.uint8()}
_FOREIGN_KEYS = (
    "pk_catalog_name? pk_db_schema_name? pk_table_name pk_column_name fk_catalog_name? "
    "fk_db_schema_name? fk_table_name fk_column_name key_sequence fk_key_name? pk_key_name? "
    "update_rule delete_rule"
)


def _table(columns: str, rows: Iterable[tuple[Any, ...]] = ()) -> pa.Table:
    """Returns a table. A column whose name ends with "?" is nullable."""
    types = _NUMBERS | {"table_schema": pa.binary()}
    schema = pa.schema(
        pa.field(it.rstrip("?"), types.get(it, _TEXT), it.endswith("?")) for it in columns.split()
    )
    return pa.Table.from_pylist([dict(zip(schema.names, it, strict=True)) for it in rows], schema)


def _filters(request: pb.CommandGetTables) -> list[catalog.Wanted]:
    def like(field: Any) -> catalog.Wanted:
        pattern = getattr(request, field) if request.HasField(field) else "%"
        pieces = re.findall(r"\\.|.", pattern, re.DOTALL)
        expression = "".join({"%": ".*", "_": "."}.get(it, re.escape(it[-1])) for it in pieces)
        return lambda name: bool(re.fullmatch(expression, name, re.DOTALL))

    return [
        lambda volume: not request.HasField("catalog") or volume == request.catalog,
        like("db_schema_filter_pattern"),
        like("table_name_filter_pattern"),
    ]


def _schemas(scope: Scope, body: bytes) -> pa.Table:
    is_volume, is_namespace, _ = _filters(pb.CommandGetTables.FromString(body))
    rows = [pair for pair in catalog.list_namespaces(scope, is_volume) if is_namespace(pair[1])]
    return _table("catalog_name? db_schema_name", rows)


def _tables(scope: Scope, body: bytes) -> pa.Table:
    request = pb.CommandGetTables.FromString(body)
    names = catalog.list_tables(scope, *_filters(request))
    wanted = [name for name in names if name.kind in (request.table_types or [name.kind])]
    columns = "catalog_name? db_schema_name? table_name table_type"
    if not request.include_schema:
        return _table(columns, [(*name, name.kind) for name in wanted])
    rows = [
        (*name, name.kind, client_schema(catalog.columns_of(scope, name)).serialize().to_pybytes())
        for name in wanted
    ]
    return _table(f"{columns} table_schema", rows)


def _sql_info(scope: Scope, body: bytes) -> pa.Table:
    wanted = pb.CommandGetSqlInfo.FromString(body).info or _SQL_INFO
    names = [it for it in wanted if it in _SQL_INFO]
    children: list[list[Any]] = [[] for _ in _INFO_TYPES]
    codes, offsets = [], []
    for name in names:
        codes.append(code := {str: 0, bool: 1, int: 3}[type(_SQL_INFO[name])])
        offsets.append(len(children[code]))
        children[code].append(_SQL_INFO[name])
    values = pa.UnionArray.from_dense(
        pa.array(codes, pa.int8()),
        pa.array(offsets, pa.int32()),
        list(map(pa.array, children, _INFO_TYPES.values())),
        list(_INFO_TYPES),
    )
    fields = [pa.field("info_name", pa.uint32(), False), pa.field("value", values.type, False)]
    return pa.table([names, values], pa.schema(fields))


BROWSING: dict[str, Callable[[Scope, bytes], pa.Table]] = {
    "CommandGetCatalogs": lambda scope, _: _table("catalog_name", zip(scope.cluster.volumes())),
    "CommandGetDbSchemas": _schemas,
    "CommandGetTables": _tables,
    "CommandGetTableTypes": lambda *_: _table("table_type", [("SYSTEM TABLE",), ("TABLE",)]),
    "CommandGetSqlInfo": _sql_info,
    "CommandGetPrimaryKeys": lambda *_: _table(
        "catalog_name? db_schema_name? table_name column_name key_name? key_sequence"
    ),
    "CommandGetExportedKeys": lambda *_: _table(_FOREIGN_KEYS),
    "CommandGetImportedKeys": lambda *_: _table(_FOREIGN_KEYS),
    "CommandGetCrossReference": lambda *_: _table(_FOREIGN_KEYS),
}
