"""Finds the source that a name stands for, and lists the tables that a key can see."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import product
from typing import NamedTuple

import pyarrow as pa
from pyiceberg.exceptions import NoSuchNamespaceError, NoSuchTableError

from holdfast import Volume
from holdfast.errors import InvalidArgument, NotFound, PermissionDenied
from holdfast_gateways.runtime.reachable import if_served
from holdfast_gateways.sql.sources import system
from holdfast_gateways.sql.sources.files import SCHEME, file_source
from holdfast_gateways.sql.sources.iceberg import table_source
from holdfast_gateways.sql.sources.scope import Scope, refusal
from holdfast_gateways.sql.sources.source import Bound, Share, Source
from holdfast_gateways.sql.sources.topics import topic_source
from holdfast_gateways.tables import Warehouse
from holdfast_gateways.tables.entries import is_name

DEFAULT = "(default)"
"""Stands for a part of a name that was left out."""
Wanted = Callable[[str], bool]
_TABLES = pa.schema((f"table_{it}", pa.string()) for it in ("catalog", "schema", "name", "type"))
_COLUMNS = pa.schema(
    [
        *list(_TABLES)[:3],
        ("column_name", pa.string()),
        ("ordinal_position", pa.int64()),
        ("data_type", pa.string()),
    ]
)
_BUILT_IN = {
    "information_schema": ("columns", "tables"),
    "system": ("audit", "files"),
    "topics": (),
}


class Name(NamedTuple):
    """The name of a table. Built-in tables have no volume."""

    volume: str
    namespace: str
    """The namespace, with dots between its levels."""
    table: str

    @property
    def identifier(self) -> tuple[str, ...]:
        return (*self.namespace.split("."), self.table)

    @property
    def kind(self) -> str:
        return "TABLE" if self.volume else "SYSTEM TABLE"


def table_name(scope: Scope, written: Name) -> Name:
    """Returns the full name of an Iceberg table."""
    volume = scope.job.volume if written.volume == DEFAULT else written.volume
    if not volume or (written.volume == DEFAULT and written.namespace in _BUILT_IN):
        raise NotFound(
            f"{'.'.join(it for it in written if it != DEFAULT)} is not a table in a volume: write "
            "VOLUME.NAMESPACE.TABLE, or set a default volume"
        )
    namespace = scope.job.namespace if written.namespace == DEFAULT else written.namespace
    return Name(volume, namespace, written.table)


def find_source(scope: Scope, name: Name, share: Share | None = None) -> Source:
    """Returns the source of a name as it was written."""
    if name[:2] == (DEFAULT, DEFAULT) and "/" in name.table:
        if not name.table.startswith(SCHEME):
            # The message repeats only the scheme, because a URL can hold a secret.
            raise refusal(
                "ReadOutside",
                f"a query cannot read {name.table.partition('/')[0]}/...: name files as "
                f"'{SCHEME}VOLUME/PATH'",
            )
        return file_source(scope, name.table, share)
    match name if name.volume in (DEFAULT, "") else None:
        case (_, "topics", topic):
            return topic_source(scope, topic)
        case (_, "system", "files"):
            return system.row_source(scope, system.FILES, partial(system.file_rows, scope))
        case (_, "system", "audit"):
            return system.row_source(scope, system.AUDIT, partial(system.audit_rows, scope))
        case (_, "information_schema", "tables"):
            return system.row_source(scope, _TABLES, partial(_table_rows, scope))
        case (_, "information_schema", "columns"):
            return system.row_source(scope, _COLUMNS, partial(_column_rows, scope))
    name = table_name(scope, name)
    return table_source(scope, name.volume, name.identifier, share)


def _top_directories(volume: Volume) -> Iterator[str]:
    """Yields the topmost directories that the key may both list and read. The right to read is
    needed for the marker files of namespaces."""
    for pair in product(volume.permitted_prefixes("list"), volume.permitted_prefixes("read")):
        if not (prefix := max(pair)).startswith(min(pair)):
            continue
        is_partial = prefix and not prefix.endswith("/")
        yield from (it.path for it in volume.list(prefix) if it.is_dir) if is_partial else [prefix]


def list_namespaces(scope: Scope, is_wanted_volume: Wanted) -> Iterator[tuple[str, str]]:
    """Yields each volume and namespace in order, beginning with the built-in ones."""

    def below(warehouse: Warehouse, parent: tuple[str, ...]) -> Iterator[str]:
        with suppress(NoSuchNamespaceError, PermissionDenied):
            for namespace in warehouse.list_namespaces(parent):
                yield from below(warehouse, namespace)
            yield from [".".join(parent)] if parent else ()

    def namespaces_of(volume: str) -> list[str]:
        warehouse = Warehouse(scope.volume(volume))
        tops = {tuple(it.split("/")[:-1]) for it in _top_directories(warehouse.volume)}
        valid = (top for top in tops if all(map(is_name, top)))
        return sorted({name for top in valid for name in below(warehouse, top)})

    # A shared volume whose home is unreachable is skipped, unless the caller has named it.
    if is_of_all := is_wanted_volume(""):
        yield from (("", namespace) for namespace in sorted(_BUILT_IN))
    for volume in scope.cluster.describe_volumes():
        if is_wanted_volume(volume.name):
            with suppress(NotFound, PermissionDenied):
                read = partial(namespaces_of, volume.name)
                names = if_served(scope.cluster, volume, read) if is_of_all else read()
                yield from ((volume.name, namespace) for namespace in names or ())


def list_tables(scope: Scope, *is_wanted: Wanted) -> Iterator[Name]:
    """Yields, in order, the tables whose volume, namespace and name pass the three tests."""
    for volume, namespace in list_namespaces(scope, is_wanted[0]):
        if not is_wanted[1](namespace):
            continue
        with suppress(NoSuchNamespaceError, NotFound, PermissionDenied):
            if volume:
                listed = Warehouse(scope.volume(volume)).list_tables(namespace)
                tables: Sequence[str] = sorted(name[-1] for name in listed)
            else:
                tables = _BUILT_IN[namespace] or scope.cluster.topics()
            yield from (Name(volume, namespace, it) for it in tables if is_wanted[2](it))


def columns_of(scope: Scope, name: Name) -> pa.Schema:
    """Returns the schema of a listed table, which is empty if the key may not read it."""
    with suppress(NoSuchTableError, NotFound, PermissionDenied, InvalidArgument):
        return find_source(scope, name).schema
    return pa.schema([])


def _within(scope: Scope, bounds: Sequence[Bound]) -> Iterator[Name]:
    return list_tables(scope, *(partial(system.allowed, bounds, it) for it in _TABLES.names[:3]))


def _table_rows(scope: Scope, bounds: Sequence[Bound]) -> system.Rows:
    for name in _within(scope, bounds):
        yield dict(zip(_TABLES.names, (*name, name.kind), strict=True))


def _column_rows(scope: Scope, bounds: Sequence[Bound]) -> system.Rows:
    for name in _within(scope, bounds):
        for number, field in enumerate(columns_of(scope, name), 1):
            row = (*name, field.name, number, str(field.type))
            yield dict(zip(_COLUMNS.names, row, strict=True))
