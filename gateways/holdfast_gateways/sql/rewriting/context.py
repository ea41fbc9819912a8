"""The state that all parts of one statement share while it is rewritten."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

import pyarrow as pa

from holdfast_gateways.sql.rewriting.conversions import Conversions
from holdfast_gateways.sql.rewriting.expression import Trait
from holdfast_gateways.sql.rewriting.scopes import GENERATED, Column, Cte, Level, Relation
from holdfast_gateways.sql.syntax.tokens import quoted
from holdfast_gateways.sql.syntax.tree import Node, as_query, printed, query_tree, select_sql, walk

Values = Mapping[str, pa.Scalar]
"""The values of a statement's parameters, keyed by the parameter's number."""


@dataclass(slots=True)
class Context:
    """The state of one rewrite."""

    schema_of: Callable[[str], pa.Schema]
    """Plans a query with DataFusion, and returns the schema of its result."""
    conversions: Conversions
    values: Values | None
    """The statement's parameters, or None while it is only being prepared."""
    quotes_expressions: bool
    """Whether the statement may refer to a column by an automatic name, such as "sum(t.n)"."""
    stores_decimals: bool = False
    table_count: int = 0
    _names: int = 0
    _precomputed: dict[str, tuple[Node, list[Cte], int]] = field(default_factory=dict)

    def new_name(self, label: str = "") -> str:
        return f"{label.partition(GENERATED)[0]}{GENERATED}{self.mark()}"

    def table_schema(self, table: Node) -> pa.Schema:
        self.table_count += 1
        return self.schema_of(select_sql("*", [{"relation": table, "joins": []}]))

    def given_names(self, select: Node, level: Level) -> list[str]:
        """Returns DataFusion's column names for the original SELECT, or [] if not needed."""
        with suppress(Exception):  # A correlated query cannot be planned alone.
            if self.quotes_expressions:
                query = as_query({"Select": select})
                return list(self.schema_of(_standalone(query, level.ctes.values())).names)
        return []

    def misplans_limit(self, query: Relation, is_in_expression: bool) -> bool:
        """Whether DataFusion would misplan a LIMIT: with OFFSET, or within a correlated EXISTS."""
        if is_in_expression and Trait.LIMITED in query.traits:
            return True
        limits = as_query(query.tree)["limit_clause"]
        return {"limit", "offset"} <= {name for name, _ in walk(limits)}

    def precomputed(self, query: Relation, level: Level, order: int = 0) -> Relation:
        """Arranges for `query` to run once before the statement. Returns a query of its result.

        Args:
            query: The query. A correlated one is returned unchanged.
            level: The query's level, whose WITH queries it may read.
            order: The result of `mark` when the query was bound, if that was earlier.
        """
        if query.is_correlated or self.values is None:
            return query
        name = self.new_name()
        visible = list(level.ctes.values())
        self._precomputed[name] = as_query(query.tree), visible, order or self._names
        tree = {"Query": query_tree(f"SELECT * FROM {quoted(name)}")}
        columns = [Column((), it.name, it.source) for it in query.columns]
        return Relation(tree, columns, query.traits & ~Trait.LIMITED)

    def precomputed_queries(self) -> dict[str, str]:
        """Returns the SQL of the precomputed queries by name. Each reads only earlier ones."""
        ordered = sorted(self._precomputed.items(), key=lambda pair: pair[1][2])
        return {
            name: f"SELECT * FROM ({_standalone(query, ctes)}) AS {quoted(name)}"
            for name, (query, ctes, _) in ordered
        }

    def mark(self) -> int:
        """Returns the next sequence number, which makes names unique and orders precomputation."""
        self._names += 1
        return self._names


def _standalone(query: Node, ctes: Iterable[Cte]) -> str:
    """Returns the SQL of a query, preceded by the WITH queries that it can refer to."""
    for cte in reversed([it for it in ctes if not it.relation.is_correlated]):
        outer = query_tree("WITH t AS (SELECT 1) SELECT 1")
        outer["with"] |= {"recursive": cte.is_recursive, "cte_tables": [cte.tree]}
        query = outer | {"body": {"Query": query}}
    return printed({"Query": query})
