"""Runs one query on DuckDB, over the sources that it names.

The query is first planned on empty tables. That plan gives the bounds and the columns with which
each source then chooses what to read.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import date
from functools import cached_property
from typing import Any

import duckdb
import pyarrow as pa

from holdfast.errors import InvalidArgument, Unsupported
from holdfast_gateways.sql.engine.session import Node
from holdfast_gateways.sql.engine.types import sql_type
from holdfast_gateways.sql.sources import vectors
from holdfast_gateways.sql.sources.catalog import DEFAULT, Name, find_source
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Divisible, Scan, Share, Source
from holdfast_gateways.sql.syntax.references import ParsedQuery, Reference
from holdfast_gateways.sql.syntax.row_changes import TARGET
from holdfast_gateways.sql.syntax.statements import Statement
from holdfast_gateways.sql.syntax.tokens import (
    NAME,
    PARAMETER,
    distinct_names,
    names_in,
    quoted,
    tokens_of,
)
from holdfast_gateways.sql.syntax.versions import MARK
from holdfast_gateways.sql.worker import fractions, plans, results
from holdfast_gateways.sql.worker.parameters import Constants, constants_of, with_constants
from holdfast_gateways.tables.topics.marks import ERROR

_EXPLAIN = re.compile(r"\s*EXPLAIN(\s+ANALY[SZ]E)?\b", re.IGNORECASE)
_CLOCKS = r"NOW|TODAY|AGE|AGO|\w*(CURRENT|LOCAL|TRANSACTION)_?(LOCAL)?(DATE|TIME)\w*"
_INFERRED_SINGLY_MAX = 64
_PLAN = pa.schema({"plan_type": pa.string(), "plan": pa.string()})


class Query:
    """A query, or the rows that a statement stores.

    Args:
        scope: The call.
        statement: What to run.
        values: The parameters, or None while the statement is only being prepared.
        share: The part of a scan that this gateway runs.
        target: The table that a DELETE, UPDATE or MERGE reads.
    """

    def __init__(
        self,
        scope: Scope,
        statement: Statement,
        values: Sequence[pa.Scalar] | None,
        share: Share | None = None,
        target: Source | None = None,
    ) -> None:
        self._scope, self._session, self._statement = scope, scope.session, statement
        self._values, self._share, self._target = values, share, target
        self._constants = (
            {} if values is None else constants_of(self._session, values, statement.parameter_count)
        )
        explain = _EXPLAIN.match(statement.sql)
        self._explain = f"{explain[0]} " if explain else ""
        sql = with_constants(statement.sql[explain.end() if explain else 0 :], self._constants)
        self._parsed = ParsedQuery(sql, self._session.tree)
        self._sources = [*map(self._find, self._parsed.references)]

    def _find(self, reference: Reference) -> Source:
        if reference.arguments is not None:
            (function,), arguments = reference.parts, reference.arguments
            if any(map(self._is_unbound, arguments)):
                return vectors.unbound(self._scope, function)
            return vectors.search(self._scope, function, [*map(self._value_of, arguments)])
        name = Name(*(DEFAULT, DEFAULT, *reference.parts)[-3:])
        if name.table == TARGET and self._target:
            # The rows have two more columns here, for their positions.
            alias = self._statement.alias
            if alias not in self._target.schema.names and self._parsed.uses_whole_row(alias):
                raise Unsupported("a change cannot use COLUMNS or a whole row: name the columns")
            return self._target
        table, _, number = name.table.rpartition(MARK)
        if table and number.isdecimal() and int(number) < len(self._statement.versions):
            if "/" in table:
                raise InvalidArgument("files have no AS OF: read them in VOLUME@SNAPSHOT")
            name = name._replace(table=table + self._version(int(number)))
        return find_source(self._scope, name, self._share)

    def _is_unbound(self, expression: str) -> bool:
        return self._values is None and PARAMETER in tokens_of(expression).words

    def _value_of(self, expression: str) -> Any:
        sql = f"SELECT ({with_constants(expression, self._constants)})"
        return Query(self._scope, Statement("query", sql), ()).value()

    def _version(self, number: int) -> str:
        """Evaluates an AS OF. Returns "" (the current version) until its parameters are bound."""
        is_time, expression = self._statement.versions[number]
        if self._is_unbound(expression):
            return ""
        value = self._value_of(expression)
        if not isinstance(value, date | str if is_time else int | str):
            wanted = "a time" if is_time else "a snapshot's id, a tag or a branch"
            raise InvalidArgument(f"AS OF {expression} is not {wanted}")
        return f"@{value}"

    def _define(self, definition: Callable[[Source, list[str]], str], kind: str) -> list[str]:
        """Creates a temporary table or view for each source, and returns their names."""
        names = [self._session.new_name() for _ in self._sources]
        created = [
            f"CREATE TEMP {kind} {quoted(name)} {definition(it, self._column_names(it))}"
            for name, it in zip(names, self._sources, strict=True)
        ]
        if created:
            self._session.execute("; ".join(created))
        return names

    def _column_names(self, source: Source) -> list[str]:
        """Returns the SQL names of columns. A statement may not use a name that has changed."""
        names, tokens = distinct_names(source.schema.names), tokens_of(self._statement.sql)
        for old, new in zip(source.schema.names, names, strict=True):
            if old != new and old in map(tokens.name, tokens.find(NAME)):
                raise InvalidArgument(
                    f"two columns differ only in case, which SQL ignores: write {quoted(new)} "
                    f"for {quoted(old)}"
                )
        return [*map(quoted, names)]

    def _create_empty_tables(self, typed: Callable[[pa.DataType], pa.DataType]) -> list[str]:
        def columns(source: Source, names: list[str]) -> str:
            types = (sql_type(typed(it)) for it in source.schema.types)
            return f"({', '.join(map(' '.join, zip(names, types, strict=True)))})"

        return self._define(columns, "TABLE")

    @cached_property
    def _empty_tables(self) -> list[str]:
        return self._create_empty_tables(lambda it: it)

    def _on_empty_tables(self) -> str:
        return self._parsed.with_tables(map(plans.whole, self._empty_tables))

    @cached_property
    def _plan(self) -> Node | None:
        return self._session.plan(self._on_empty_tables(), is_optimized=True)

    def _scans(self) -> list[Scan]:
        if not any(it.uses_scan for it in self._sources):
            return [Scan()] * len(self._sources)
        schemas = dict(zip(self._empty_tables, (it.schema for it in self._sources), strict=True))
        found = plans.scans_of(self._plan, schemas)
        return [found.get(name, Scan()) for name in schemas]

    def _check(self, scans: Sequence[Scan]) -> None:
        """Lets the sources report missing values. A divided scan is checked before its division."""
        for source, scan in zip(self._sources, scans, strict=True):
            if source.check and self._plan is None:
                names = names_in(self._statement.sql, source.schema.names)
                source.check(Scan((), names | ({*source.schema.names} - {ERROR})))
            elif source.check and scan.columns is not None:  # Otherwise the plan does not read it.
                source.check(scan)

    @cached_property
    def _relation(self) -> duckdb.DuckDBPyRelation:
        scans = iter(planned := self._scans())
        if not (self._share or self._explain):
            self._check(planned)
        views = self._define(
            lambda it, names: f"({', '.join(names)}) AS {it.rows(next(scans))}", "VIEW"
        )
        sql = self._parsed.with_tables(map(quoted, views))
        if not self._explain:
            return self._session.relation(sql)
        plan = pa.record_batch(
            [*zip(*self._session.execute(self._explain + sql), strict=True)], _PLAN
        )
        return self._session.relation(f"FROM {self._session.stream(_PLAN, lambda: [plan])}")

    def schema(self) -> pa.Schema:
        """Returns the columns of a query that is about to run."""
        return self._with_doubles(self._schema_of(self._relation), {})

    def _schema_of(self, relation: duckdb.DuckDBPyRelation) -> pa.Schema:
        return results.schema_of(relation, self._statement.sql)

    def _with_doubles(self, result: pa.Schema, nulls: Constants) -> pa.Schema:
        is_exact = any("decimal" in str(it.type) for it in self._values or ())
        has_literals = fractions.may_have_literals(self._statement.sql, result)
        if is_exact or not has_literals or self._parsed.has_pivot:
            return result
        tables = map(quoted, self._create_empty_tables(fractions.as_double))
        sql = fractions.with_only_literals(with_constants(self._parsed.with_tables(tables), nulls))
        with suppress(duckdb.BinderException, duckdb.ParserException):
            return fractions.with_doubles(result, self._schema_of(self._session.relation(sql)))
        return result

    def storing(self, columns: pa.Schema) -> Query:
        """Returns itself, unless a cast to one of a table's columns would drop a struct's field."""
        if "struct<" in "".join(map(str, columns.types)):
            plan = self._session.plan(self._on_empty_tables(), is_optimized=False)
            for name in plans.dropped_fields(plan):
                raise InvalidArgument(f"the table's struct has no field {name!r}: leave it out")
        return self

    def batches(self, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
        """Yields the rows. `schema` is the query's, or the one for clients."""
        return results.batches_of(self._relation, schema)

    def formatted(self, expression: str) -> Iterator[pa.Array]:
        """Yields the value of a text expression for each row. `#1` is the first column."""
        relation, schema = self._relation.project(expression), pa.schema({"text": pa.string()})
        return (it[0] for it in results.batches_of(relation, schema))

    def value(self) -> Any:
        """Returns the only value of a query, with times in microseconds."""
        column = pa.Table.from_batches(self.batches(schema := self.schema()), schema)[0]
        if pa.types.is_timestamp(column.type):
            column = column.cast(pa.timestamp("us", column.type.tz), safe=False)
        return next(iter(column.to_pylist()), None)

    def described(self) -> pa.Schema:
        """Returns the columns of the result. Only a PIVOT has to read rows for that."""
        if self._explain:
            return _PLAN
        if self._parsed.has_pivot:
            return self.schema()
        types = self.parameter_types if self._values is None else []
        nulls = {
            at: f"CAST(NULL AS {sql_type(it)})" if it else "NULL" for at, it in enumerate(types, 1)
        }
        sql = with_constants(self._on_empty_tables(), nulls)
        return self._with_doubles(self._schema_of(self._session.relation(sql)), nulls)

    @cached_property
    def parameter_types(self) -> list[pa.DataType | None]:
        """The type that each parameter meets, if any."""
        numbers = range(1, self._statement.parameter_count + 1)

        def inferred(others: Constants) -> dict[int, pa.DataType]:
            sql = with_constants(self._on_empty_tables(), others)
            return plans.parameter_types(self._session.plan(sql, is_optimized=False))

        types = inferred({}) if numbers else {}
        # DuckDB gives no plan at all if the type of one parameter is unknown.
        for number in numbers[:_INFERRED_SINGLY_MAX] if not types and numbers[1:] else ():
            types |= inferred({it: "NULL" for it in numbers if it != number})
        return [*map(types.get, numbers)]

    def divisible(self) -> Divisible | None:
        """Returns the files to divide among gateways, or None if the query cannot be divided."""
        reads_clock = any(True for _ in tokens_of(self._statement.sql).find(_CLOCKS))
        if len(self._sources) != 1 or self._explain or reads_clock:
            return None
        files = self._sources[0].files
        if not files or not self._plan or not plans.is_divisible(self._plan):
            return None
        scans = plans.scans_of(self._plan, {self._empty_tables[0]: self._sources[0].schema})
        if scans:
            self._check([*scans.values()])
        return files(scans[self._empty_tables[0]].bounds) if scans else None
