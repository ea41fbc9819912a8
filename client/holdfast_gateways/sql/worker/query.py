"""Plans one statement on DataFusion, over the sources that it names.

The first plan has empty stand-ins for the sources that can skip data. It gives the schema, and the
bounds with which those sources then choose what to read.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import date
from functools import cached_property
from itertools import chain
from typing import Any

import pyarrow as pa
from datafusion import DataFrame, SessionConfig, SessionContext, SQLOptions, catalog, udf, udtf

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.sources import system
from holdfast_gateways.sql.sources.catalog import DEFAULT, Name, find_source
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import (
    Divisible,
    Share,
    Source,
    conformed,
    plain_schema,
)
from holdfast_gateways.sql.syntax.statements import MARK, TARGET, Statement
from holdfast_gateways.sql.worker import plans
from holdfast_gateways.sql.worker.rewriting import Rewriter, Values

_CAN_SPILL = re.compile(r"(?m)^ *(Sort|Aggregate|Distinct\w*|WindowAggr|Subquery|[\w ]*Join):")
_HELD_BYTES_MAX = 4 << 20
_TABLE_FUNCTIONS = ("generate_series", "range", "vector_search")
_READ_ONLY = SQLOptions().with_allow_ddl(False).with_allow_statements(False).with_allow_dml(False)


class _Lookup(catalog.CatalogProviderList, catalog.CatalogProvider, catalog.SchemaProvider):
    """Collects the parts of a name as DataFusion asks for them. It lists nothing."""

    def __init__(self, find: Callable[[Name], catalog.Table | None], *parts: str) -> None:
        self._find, self._parts = find, parts

    def catalog(self, name: str) -> Any:
        return _Lookup(self._find, *self._parts, name)

    def table(self, name: str) -> Any:
        return self._find(Name._make((*self._parts, name)))

    def table_exist(self, name: str) -> bool:
        return False

    def catalog_names(self) -> set[str]:
        return set()

    schema, schema_names, table_names = catalog, catalog_names, catalog_names


class Query:
    """A query, or the rows that a statement stores.

    Args:
        scope: The call.
        statement: What to run.
        share: The part of a scan that this gateway runs.
        target: The table that a DELETE or UPDATE reads.
    """

    def __init__(
        self,
        scope: Scope,
        statement: Statement,
        share: Share | None = None,
        target: Source | None = None,
    ) -> None:
        self._scope, self._statement, self._share, self._target = scope, statement, share, target
        self._sources: dict[object, Source] = {}
        self._frames: dict[object, DataFrame] = {}
        self._stand_ins: dict[str, object] = {}
        self._values: dict[str, pa.Scalar] = {}
        self._context = self._new_context()
        # The session refers back to this object from Rust, where Python cannot see the cycle.
        scope.held.callback(self.__dict__.clear)

    def _new_context(self) -> SessionContext:
        config = SessionConfig().with_default_catalog_and_schema(DEFAULT, DEFAULT)
        context = self._scope.engine.session(
            config.with_information_schema(False), self._scope.job.attempt
        )
        context.register_catalog_provider_list(_Lookup(self._table))
        context.register_udtf(udtf(self._vector_search, "vector_search"))
        text = pa.string()
        context.register_udf(udf(system.json_get, [text, text], text, "immutable"))
        context.register_udf(udf(system.uuid_text, [pa.binary(16)], text, "immutable"))
        return context

    def bind(self, values: Sequence[pa.Scalar]) -> Query:
        """Sets the parameters."""
        if len(values) != (count := self._statement.parameter_count):
            raise InvalidArgument(f"the statement has {count} parameters, and got {len(values)}")
        self._values = {str(number): value for number, value in enumerate(values, 1)}
        self.__dict__.pop("_rewritten", None)
        return self

    def _table(self, name: Name) -> catalog.Table | None:
        if name[:2] == (DEFAULT, DEFAULT) and name.table in _TABLE_FUNCTIONS:
            return None
        return self._provide(name, lambda: self._find(name))

    def _find(self, name: Name) -> Source:
        if name.table == TARGET and self._target:
            return self._target
        table, _, number = name.table.rpartition(MARK)
        if table and number.isdecimal() and int(number) < len(self._statement.versions):
            if "/" in table:
                raise InvalidArgument("files have no AS OF: read them in VOLUME@SNAPSHOT")
            name = name._replace(table=table + self._version(int(number)))
        return find_source(self._scope, name, self._share)

    def _version(self, number: int) -> str:
        """Evaluates an AS OF. Until its parameters are bound, the current version stands in."""
        is_time, expression = self._statement.versions[number]
        if "$" in expression and len(self._values) < self._statement.parameter_count:
            return ""
        result = self._scope.context.sql(f"SELECT {expression}", _READ_ONLY, self._values)
        value = result.to_arrow_table()[0].to_pylist()[:1]
        if not value or not isinstance(value[0], date | str if is_time else int | str):
            wanted = "a time" if is_time else "a snapshot's id, a tag or a branch"
            raise InvalidArgument(f"AS OF {expression} is not {wanted}")
        return f"@{value[0]}"

    def _vector_search(self, *arguments: Any) -> catalog.Table:
        with self._scope.callback():
            values = [self._constant(each) for each in arguments]
        if len(self._values) < self._statement.parameter_count:
            return self._provide("unbound", lambda: system.no_neighbors(self._scope))
        return self._provide(repr(values), lambda: system.vector_search(self._scope, *values))

    def _constant(self, argument: Any) -> Any:
        if argument.variant_name() == "Placeholder":
            return self._values.get(argument.to_variant().id()[1:], pa.scalar(None)).as_py()
        if argument.variant_name() != "Literal":
            raise InvalidArgument("each argument of vector_search must be a value or a parameter")
        return argument.python_value().as_py()

    def _provide(self, key: object, find: Callable[[], Source]) -> catalog.Table:
        def frame(_: None) -> DataFrame:
            source = self._sources[key] = find()
            if not source.uses_bounds:
                return source.frame(())
            name = f"source_{len(self._stand_ins)}"
            self._stand_ins[name] = key
            self._scope.context.deregister_table(name)  # That of an earlier attempt.
            return self._scope.context.from_arrow(source.schema.empty_table(), name)

        if key not in self._frames:  # DataFusion cannot be called from within its own callback.
            (self._frames[key],) = self._scope.in_threads(frame, [None])
        return catalog.Table(self._frames[key])

    def _plan(self, sql: str, values: Values) -> DataFrame:
        if self._statement.kind not in ("insert", "overwrite", "update"):
            return self._context.sql(sql, _READ_ONLY, dict(values))
        options = SQLOptions().with_allow_ddl(False).with_allow_statements(False)
        change = self._context.sql(sql, options, dict(values))
        (rows,) = change.logical_plan().inputs()  # They are cast to the table's columns.
        return self._context.create_dataframe_from_logical_plan(rows)

    @cached_property
    def _rewritten(self) -> tuple[str, DataFrame, list[str]]:
        is_insert = self._statement.kind in ("insert", "overwrite")
        return Rewriter(self._plan, self._values, is_insert).rewritten(self._statement.sql)

    @property
    def _first(self) -> DataFrame:
        return self._rewritten[1]

    def schema(self) -> pa.Schema:
        """Returns the columns of the result."""
        _, frame, names = self._rewritten
        # Types are coerced only while optimizing, which may need the parameters' values.
        with suppress(Exception):
            frame = self._context.create_dataframe_from_logical_plan(frame.optimized_logical_plan())
        return plain_schema(pa.schema(zip(names, frame.schema().types, strict=True)))

    def parameter_types(self) -> dict[str, pa.DataType]:
        """Returns the types of those parameters whose place gives them one."""
        return plans.parameter_types(self._first.logical_plan())

    def divisible(self) -> Divisible | None:
        """Returns the files of a query whose result is the results of its files together."""
        written, optimized = self._first.logical_plan(), self._first.optimized_logical_plan()
        source, *others = self._sources.values() or [None]
        if others or not source or not source.files or not plans.is_divisible(written, optimized):
            return None
        return source.files(list(plans.bounds_of_scans(optimized).get("source_0", ())))

    def batches(self, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
        """Runs the query."""
        frame, stand_ins = self._first, dict(self._frames)
        written = frame.logical_plan().display_indent()
        if self._sources or _CAN_SPILL.search(written):  # Smaller batches help a scan too.
            self._scope.may_spill()
        if scanned := [name for name in self._stand_ins if f"TableScan: {name}" in written]:
            bounds = plans.bounds_of_scans(frame.optimized_logical_plan())
            for name in scanned:
                key = self._stand_ins[name]
                self._frames[key] = self._sources[key].frame(list(bounds.get(name, ())))
            frame = self._plan(self._rewritten[0], self._values)
        self._frames = stand_ins
        for batch in _started(self._folded(frame)):
            yield conformed(batch, schema)

    def _folded(self, frame: DataFrame) -> DataFrame:
        """DataFusion finds `n = 1 AND 1 + 0 = n` false, unless a first pass computes constants."""
        written = frame.logical_plan()
        if ") = " not in written.display_indent() or not plans.has_empty_part(frame):
            return frame
        context = self._new_context()
        context.remove_optimizer_rule("push_down_filter")
        folded = context.create_dataframe_from_logical_plan(written).optimized_logical_plan()
        return self._context.create_dataframe_from_logical_plan(folded)


def _started(frame: DataFrame) -> Iterator[pa.RecordBatch]:
    """Holds back the first rows. Until they are sent, a query that lacks memory can run again."""
    batches = (batch.to_pyarrow() for batch in frame.execute_stream())
    held, held_bytes = [], 0
    while held_bytes < _HELD_BYTES_MAX and (batch := next(batches, None)) is not None:
        held.append(batch)
        held_bytes += batch.nbytes
    return chain(held, batches)
