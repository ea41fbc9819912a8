"""Finds the error rows of a topic's table that lack values which a statement reads."""

from __future__ import annotations

from collections.abc import Callable

from pyiceberg.schema import Schema
from pyiceberg.table.metadata import TableMetadata

from holdfast.errors import FailedPrecondition
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Scan
from holdfast_gateways.sql.syntax.tokens import literal
from holdfast_gateways.tables.topics.layout import origins
from holdfast_gateways.tables.topics.marks import ERROR, MISFITS, PREFIX, topics_of

_FUNCTIONS = {"prefix": "^@"}


def report_misfits(
    scope: Scope,
    metadata: TableMetadata,
    schema: Schema,
    scan: Scan,
    rows: Callable[[Scan], str],
) -> None:
    """Adds a warning to the call, or raises it for a client that could not show it.

    Args:
        scope: The call.
        metadata: The table.
        schema: The columns of the snapshot that is read.
        scan: What the statement reads of the table.
        rows: Returns a SELECT of the files with error rows, or "" if there are none.
    """
    topics, names = topics_of(metadata), [it.name for it in schema.fields]
    read = [it for it in names if it in (names if scan.columns is None else scan.columns)]
    affected = [it for it in read if not it.startswith(PREFIX)]
    if not (topics and affected and ERROR in names) or ERROR in read:
        return
    bounds = [it for it in scan.bounds if it.column in names]
    if not (select := rows(Scan(bounds, {ERROR, MISFITS, *(it.column for it in bounds)}))):
        return
    columns = {name: f"c{at}" for at, name in enumerate(names)}
    former_names = _former_names(metadata, schema)

    def lacks(name: str) -> str:
        listed = ", ".join(map(literal, former_names[name]))
        is_listed = f"list_has_any({columns.get(MISFITS, 'NULL')}, [{listed}])"
        return "false" if name.startswith(PREFIX) else f"coalesce({is_listed}, true)"

    # A bound cannot exclude a row that lacks the value which it compares.
    conditions = [f"{columns[ERROR]} IS NOT NULL", " OR ".join(map(lacks, affected))]
    for name, operator, _ in bounds:
        conditions.append(
            f"{lacks(name)} OR {columns[name]} {_FUNCTIONS.get(operator, operator)} ?"
        )
    where = " AND ".join(f"({it})" for it in conditions)
    [(total, *counts)] = scope.session.execute(
        f"SELECT count(*), {', '.join(f'count_if({lacks(it)})' for it in affected)} "
        f"FROM ({select}) AS t ({', '.join(columns.values())}) WHERE {where}",
        [[*it.value] if it.operator == "in" else it.value for it in bounds],
    )
    if total:
        lacking = [repr(it) for it, count in zip(affected, counts, strict=True) if count]
        message = (
            f"the statement misses the value of {' or '.join(lacking[:5])} in {total} error "
            f"row{'s' * (total > 1)}: correct the table and run `holdfast topic reparse "
            f"{topics[0] if len(topics) == 1 else 'NAME'}`, or delete those rows, or name {ERROR} "
            f"in the query, as in WHERE {ERROR} IS NULL"
        )
        if scope.job.wants_schema:  # Only Holdfast's own clients do not.
            raise FailedPrecondition(message)
        scope.warnings[message] = None


def _former_names(metadata: TableMetadata, schema: Schema) -> dict[str, set[str]]:
    """Returns all names that each column has had, because an error row has that of its time."""
    first_ids = origins(metadata)
    names: dict[int, set[str]] = {}
    for field in (field for it in metadata.schemas for field in it.fields):
        names.setdefault(first_ids[field.field_id], set()).add(field.name)
    return {it.name: names[first_ids[it.field_id]] for it in schema.fields}
