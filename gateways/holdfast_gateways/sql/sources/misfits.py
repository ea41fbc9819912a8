"""Finds the error rows of a topic's table that lack values which a statement reads."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from holdfast.errors import FailedPrecondition
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Scan
from holdfast_gateways.sql.syntax.tokens import literal
from holdfast_gateways.tables.topics.marks import ERROR, MISFITS, PREFIX

_FUNCTIONS = {"prefix": "^@"}


def report_misfits(
    scope: Scope,
    topics: Sequence[str],
    names: Sequence[str],
    scan: Scan,
    rows: Callable[[Scan], str],
) -> None:
    """Adds a warning to the call, or raises it for a client that could not show it.

    Args:
        scope: The call.
        topics: The topics that write to the table.
        names: The table's columns.
        scan: What the statement reads of the table.
        rows: Returns a SELECT of the files with error rows, or "" if there are none.
    """
    read = [it for it in names if it in (names if scan.columns is None else scan.columns)]
    affected = [it for it in read if not it.startswith(PREFIX)]
    if not (topics and affected and ERROR in names) or ERROR in read:
        return
    bounds = [it for it in scan.bounds if it.column in names]
    if not (select := rows(Scan(bounds, {ERROR, MISFITS, *(it.column for it in bounds)}))):
        return
    columns = {name: f"c{at}" for at, name in enumerate(names)}

    def lacks(name: str) -> str:
        is_listed = f"list_contains({columns.get(MISFITS, 'NULL')}, {literal(name)})"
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
