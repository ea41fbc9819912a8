"""The connection of one call to the worker's database."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any

import duckdb
import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType

from holdfast_gateways.sql.engine.database import Database
from holdfast_gateways.sql.engine.file_systems import Input
from holdfast_gateways.sql.syntax.tokens import literal, quoted

Node = Any
"""A part of a tree that DuckDB has written as JSON."""
_HIDING_OPTIMIZERS = "statistics_propagation, in_clause, top_n, join_order, build_side_probe_side"
"""These would drop the scans of empty tables, turn filters into joins, or only take time."""
_NOT_FINITE = re.compile(r'(?<="value":)-?(nan|inf\w*)', re.IGNORECASE)
"""How DuckDB writes the floats that JSON lacks."""


@dataclass(frozen=True)
class _Stream:
    """Rows that DuckDB can scan any number of times. It pushes no filter into such an object, so
    all comparisons are its own."""

    schema: pa.Schema
    batches: Callable[[], Iterable[pa.RecordBatch]]

    def __arrow_c_schema__(self) -> object:
        return self.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return pa.RecordBatchReader.from_batches(self.schema, self.batches()).__arrow_c_stream__()


class Session:
    """Holds the temporary objects of one call. It runs one statement at a time."""

    def __init__(self, database: Database) -> None:
        self._database, self._numbers = database, count(1)
        # One transaction gives now() one value, for the pruning of files and for the query.
        self._cursor = database.connection.cursor().begin()

    def close(self) -> None:
        self._cursor.close()

    def new_name(self) -> str:
        """Returns a name that no table of a user has."""
        return f"#{next(self._numbers)}"

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        return self._cursor.execute(sql, parameters).fetchall()

    def relation(self, sql: str) -> duckdb.DuckDBPyRelation:
        """Binds a query without running it."""
        return self._cursor.sql(sql)

    def type(self, sql: str) -> DuckDBPyType:
        return self._cursor.sqltype(sql)

    def stream(self, schema: pa.Schema, batches: Callable[[], Iterable[pa.RecordBatch]]) -> str:
        """Returns the SQL name of a view, each of whose scans calls `batches`."""
        self._cursor.register(name := self.new_name(), _Stream(schema, batches))
        return quoted(name)

    def paths(self, files: Sequence[Input]) -> str:
        """Lets DuckDB's readers open the files until the call ends. Returns a SQL list."""
        return f"[{', '.join(literal(self._database.inputs.add(it)) for it in files)}]"

    def tree(self, sql: str) -> Node:
        """Returns the parser's tree of a query, or its error."""
        return self._serialized("json_serialize_sql(?", sql)

    def plan(self, sql: str, is_optimized: bool) -> Node | None:
        """Returns the plan of a query on empty tables, or None if DuckDB cannot write it."""
        self.execute(f"SET disabled_optimizers = '{_HIDING_OPTIMIZERS}'")
        try:
            found = self._serialized(f"json_serialize_plan(?, optimize := {is_optimized}", sql)
        finally:
            self._database.connection.execute("RESET disabled_optimizers")
        return None if found["error"] else found["plans"]

    def _serialized(self, call: str, sql: str) -> Node:
        query = f"SELECT {call}, skip_null := true)"
        text = self._cursor.execute(query, [sql]).fetchall()[0][0]
        return json.loads(_NOT_FINITE.sub("null", text))
