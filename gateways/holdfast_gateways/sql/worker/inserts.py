"""Computes the rows that an INSERT stores."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

import pyarrow as pa

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.sources.catalog import table_name
from holdfast_gateways.sql.sources.iceberg import arrow_schema
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.syntax.row_changes import inserted_rows, with_types
from holdfast_gateways.sql.syntax.statements import Statement
from holdfast_gateways.sql.worker.parameters import constants_of, with_constants
from holdfast_gateways.sql.worker.query import Query
from holdfast_kvstore.runtime.grouping import grouped

_VALUES, _VALUES_CHARACTERS = "VALUES", 100_000


def insert_query(scope: Scope, statement: Statement) -> tuple[Statement, pa.Schema]:
    """Returns the query of an INSERT, and the columns that it fills."""
    name = table_name(scope, statement.target)
    columns = arrow_schema(scope.table(name.volume, name.identifier).metadata)
    sql, columns = inserted_rows(statement.sql, columns)
    return replace(statement, sql=sql), columns


def inserted_batches(
    scope: Scope, statement: Statement, rows: Sequence[Sequence[pa.Scalar]]
) -> Iterator[pa.RecordBatch]:
    """Yields what an INSERT stores for all rows of parameters, in the types of its columns."""
    statement, columns = insert_query(scope, statement)
    if statement.sql.upper().startswith(_VALUES) and not statement.versions:
        # One query takes many rows of parameters, because each query costs milliseconds.
        template, count = statement.sql[len(_VALUES) :], statement.parameter_count
        lists = (with_constants(template, constants_of(scope.session, it, count)) for it in rows)
        joined = (f"{_VALUES} {', '.join(it)}" for it in grouped(lists, _VALUES_CHARACTERS, len))
        queries = (Query(scope, Statement("query", sql), ()) for sql in joined)
    else:
        for given in (Query(scope, statement, it).described() for it in rows[:1]):
            if len(given) != len(columns):
                raise InvalidArgument(f"INSERT fills {len(columns)} columns, and got {len(given)}")
        typed = replace(statement, sql=with_types(statement.sql, columns))
        queries = (Query(scope, typed, it) for it in rows)
    for query in queries:
        yield from query.storing(columns).batches(columns)
