"""Plans one statement on DataFusion, over the sources that it names.

The first plan has empty stand-ins for the sources that can skip data. It gives the schema, and the
bounds with which those sources then choose what to read.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import date
from functools import cached_property, partial
from itertools import chain, pairwise
from typing import Any

import pyarrow as pa
from datafusion import DataFrame, SessionConfig, catalog, udtf

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.rewriting.expression import Trait
from holdfast_gateways.sql.rewriting.functions import READ_ONLY, with_added_functions
from holdfast_gateways.sql.rewriting.statement import Rewritten, rewritten
from holdfast_gateways.sql.sources import vectors
from holdfast_gateways.sql.sources.catalog import DEFAULT, Name, find_source
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Divisible, Share, Source, conformed, plain_schema
from holdfast_gateways.sql.syntax.statements import MARK, TARGET, Statement
from holdfast_gateways.sql.syntax.tokens import tokens_of
from holdfast_gateways.sql.syntax.tree import parsed, walk
from holdfast_gateways.sql.worker import plans
from holdfast_gateways.sql.worker.planner import Planner
from holdfast_kvstore.runtime.grouping import grouped

_HELD_BYTES_MAX = 4 << 20
_TABLE_FUNCTIONS = ("generate_series", "range", "vector_search")
_SEARCHES = re.compile("|".join(vectors.FUNCTIONS), re.IGNORECASE | re.ASCII)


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
        target: The table that a DELETE, UPDATE or MERGE reads.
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
        self._precomputed: dict[str, DataFrame] = {}
        self._looked_up: set[object] = set()
        self._read: set[object] = set()
        """The keys of the sources that are scanned, which leaves out an INSERT's target."""
        config = SessionConfig().with_default_catalog_and_schema(DEFAULT, DEFAULT)
        session = scope.engine.session(config.with_information_schema(False), scope.job.attempt)
        self._context = with_added_functions(session)
        self._context.register_catalog_provider_list(_Lookup(self._table))
        # DataFusion's names of table functions are case-sensitive, so register each spelling.
        for spelling in {*vectors.FUNCTIONS, *_SEARCHES.findall(statement.sql)}:
            self._context.register_udtf(udtf(partial(self._search, spelling.lower()), spelling))
        self._planner = Planner(self._context, statement, {})
        # Break the reference cycle with the session. It passes through Rust objects, so Python's
        # garbage collector cannot free it.
        scope.held.callback(self.__dict__.clear)

    def bind(self, values: Sequence[pa.Scalar]) -> Query:
        if len(values) != (count := self._statement.parameter_count):
            raise InvalidArgument(f"the statement has {count} parameters, and got {len(values)}")
        self._values = {str(number): value for number, value in enumerate(values, 1)}
        self._planner = Planner(self._context, self._statement, self._values)
        self.__dict__.pop("_first", None)
        return self

    def _table(self, name: Name) -> catalog.Table | None:
        if name[:2] == (DEFAULT, DEFAULT) and self._is_function(name):
            return None
        if name.table in self._precomputed:
            return catalog.Table(self._precomputed[name.table])
        return self._provide(name, lambda: self._find(name))

    def _is_function(self, name: Name) -> bool:
        """Returns whether a name that DataFusion looks up as a table is a table function's."""
        if name.table in _TABLE_FUNCTIONS:
            return True
        if name.table not in vectors.FUNCTIONS or name.table == self._statement.target.table:
            return False
        return (name.table.upper(), "(") in pairwise(tokens_of(self._statement.sql).words)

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
        """Evaluates an AS OF. Returns "" (the current version) until its parameters are bound."""
        is_time, expression = self._statement.versions[number]
        if "$" in expression and len(self._values) < self._statement.parameter_count:
            return ""
        result = self._scope.context.sql(f"SELECT {expression}", READ_ONLY, self._values)
        column = result.to_arrow_table()[0]
        if pa.types.is_timestamp(column.type):  # Python has no nanoseconds.
            column = column.cast(pa.timestamp("us", column.type.tz), safe=False)
        value = column.to_pylist()[:1]
        if not value or not isinstance(value[0], date | str if is_time else int | str):
            wanted = "a time" if is_time else "a snapshot's id, a tag or a branch"
            raise InvalidArgument(f"AS OF {expression} is not {wanted}")
        return f"@{value[0]}"

    def _search(self, function: str, *arguments: Any) -> catalog.Table:
        with self._scope.callback():
            values = [self._constant(each) for each in arguments]
        if len(self._values) < self._statement.parameter_count:
            return self._provide((function,), lambda: vectors.unbound(self._scope, function))
        return self._provide(
            (function, repr(values)), lambda: vectors.search(self._scope, function, values)
        )

    def _constant(self, argument: Any) -> Any:
        if argument.variant_name() == "Placeholder":
            return self._values.get(argument.to_variant().id()[1:], pa.scalar(None)).as_py()
        if argument.variant_name() != "Literal":
            raise InvalidArgument("each argument of a search must be a value or a parameter")
        return argument.python_value().as_py()

    def _provide(self, key: object, find: Callable[[], Source]) -> catalog.Table:
        def frame(_: None) -> DataFrame:
            source = self._sources[key] = find()
            if not source.uses_bounds:
                return source.frame(())
            name = f"source_{len(self._stand_ins)}"
            self._stand_ins[name] = key
            self._scope.context.deregister_table(name)  # An earlier query may have used the name.
            return self._scope.context.from_arrow(source.schema.empty_table(), name)

        self._looked_up.add(key)
        # Another thread is used, because DataFusion cannot be called from its own callback.
        if key not in self._frames:
            (self._frames[key],) = self._scope.in_threads(frame, [None])
        return catalog.Table(self._frames[key])

    def _schema_of(self, sql: str) -> pa.Schema:
        self._looked_up = set()
        schema = self._planner.query(sql).schema()
        self._read |= self._looked_up
        return schema

    def _stored_columns(self) -> pa.Schema:
        self._table(self._statement.target)
        return self._sources[self._statement.target].schema

    def _correct(self) -> tuple[Rewritten, DataFrame]:
        is_bound = len(self._values) == self._statement.parameter_count
        corrected = rewritten(
            self._statement.sql,
            self._values if is_bound else None,
            self._schema_of,
            self._stored_columns,
            self._scope.job.attempt > 0,
        )
        for name, sql in corrected.precomputed.items():
            self._precomputed[name] = self._planner.query(sql)
        return corrected, self._planner.statement(corrected.sql)

    @cached_property
    def _first(self) -> tuple[Rewritten, DataFrame]:
        return self._planner.explained(self._correct)

    @property
    def casts_to_uuid(self) -> bool:
        """Whether the statement casts to UUID, which its result's types do not show."""
        return Trait.UUID in self._first[0].traits

    def schema(self) -> pa.Schema:
        names, frame = self._planner.names(*self._first), self._first[1]
        # Types are coerced only while optimizing, which may need the parameters' values.
        with suppress(Exception):
            frame = self._context.create_dataframe_from_logical_plan(frame.optimized_logical_plan())
        return plain_schema(pa.schema(zip(names, frame.schema().types, strict=True)))

    def parameter_types(self) -> dict[str, pa.DataType]:
        tree = parsed(self._statement.sql).tree
        limits = [it for name, it in walk(tree) if name == "limit_clause"]
        counts = {it: pa.int64() for name, it in walk(limits) if name == "Placeholder"}
        return plans.parameter_types(self._first[1].logical_plan()) | counts

    def divisible(self) -> Divisible | None:
        """Returns the files to divide among gateways, or None if the query cannot be divided."""
        corrected, frame = self._first
        if corrected.table_count != 1 or corrected.precomputed or Trait.CLOCK in corrected.traits:
            return None
        optimized = frame.optimized_logical_plan()
        source, *others = self._sources.values() or [None]
        if others or not source or not source.files or not plans.is_divisible(optimized):
            return None
        return source.files(list(plans.bounds_of_scans(optimized).get("source_0", ())))

    def batches(self, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
        corrected, frame = self._first
        holds_rows = corrected.precomputed or not plans.is_streaming(frame.logical_plan())
        if self._sources or holds_rows or Trait.SUBQUERY in corrected.traits:
            # A retry helps even a plain scan, because its smaller batches need less memory.
            self._scope.may_spill()
        for name, sql in corrected.precomputed.items():
            self._precomputed[name] = self._with_rows(self._planner.query, sql).cache()
        if corrected.precomputed or self._read.intersection(self._stand_ins.values()):
            frame = self._with_rows(self._planner.statement, corrected.sql)
        for batch in _started(frame):
            yield conformed(batch, schema)

    def _with_rows(self, plan: Callable[[str], DataFrame], sql: str) -> DataFrame:
        """Plans `sql` on the stand-ins to find its bounds, and again on the pruned sources."""
        self._looked_up, stand_ins = set(), dict(self._frames)
        schemas = {name: self._sources[key].schema for name, key in self._stand_ins.items()}
        bounds = plans.bounds_of_query(plan(sql), schemas)
        for name, key in self._stand_ins.items():
            if key in self._looked_up & self._read:
                self._frames[key] = self._sources[key].frame(list(bounds.get(name, ())))
        frame, self._frames = plan(sql), stand_ins
        return frame


def _started(frame: DataFrame) -> Iterator[pa.RecordBatch]:
    """Runs a frame, and buffers its first rows: until a row is sent, a retry is still possible."""
    batches = (batch.to_pyarrow() for batch in frame.execute_stream())
    return chain(next(grouped(batches, _HELD_BYTES_MAX, lambda it: it.nbytes), []), batches)
