"""Turns a MERGE, which DataFusion lacks, into a query of the joined rows.

An inner query joins the source with the table, and chooses a WHEN clause once for each row. The
outer query yields that clause's action, the position of the table's row, and the row to store.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pyarrow as pa

from holdfast.errors import InvalidArgument, Unsupported
from holdfast_gateways.sql.rewriting.expression import Expression, Trait, holds
from holdfast_gateways.sql.rewriting.expressions import ExpressionBinder
from holdfast_gateways.sql.rewriting.scopes import Column, Level, Scope
from holdfast_gateways.sql.rewriting.tables import From
from holdfast_gateways.sql.syntax.statements import ACTION, ALL_COLUMNS
from holdfast_gateways.sql.syntax.tokens import quoted
from holdfast_gateways.sql.syntax.tree import (
    Node,
    derived_table,
    expression_sql,
    name_of,
    query_tree,
    select_sql,
    table_alias,
    variant,
)

_JOINED, _CLAUSE, _HAS_SOURCE = "#joined", "#clause", "#has source"
_BOTH, _SOURCE_ONLY, _TARGET_ONLY = "Matched", "NotMatched", "NotMatchedBySource"
"""The kinds of WHEN clause, as the parser names them."""
_JOINS = {
    # The key says whether unmatched source rows are needed, and whether unmatched table rows are.
    (False, False): "Inner",
    (True, False): "LeftOuter",
    (False, True): "RightOuter",
    (True, True): "FullOuter",
}


class Merge:
    """One MERGE statement."""

    def __init__(self, node: Node, expressions: ExpressionBinder, level: Level) -> None:
        self._node, self._expressions, self._level = node, expressions, level
        self._context = context = expressions.context
        self._clauses = node["clauses"]
        self._kinds = [it["clause_kind"].removesuffix("ByTarget") for it in self._clauses]
        self._alias = _alias_of(node["table"])
        self._check()
        types = context.table_schema(node["table"]).types
        context.stores_decimals = any(holds(it, pa.types.is_decimal) for it in types)
        source = _with_marker(node["source"]) if _TARGET_ONLY in self._kinds else node["source"]
        operator = _JOINS[_SOURCE_ONLY in self._kinds, _TARGET_ONLY in self._kinds]
        join = {"relation": node["table"], "global": False}
        join["join_operator"] = {operator: {"On": node["on"]}}
        try:
            # The source comes first, because a hash join holds its left side in memory.
            self._join = From(expressions, level).bind([{"relation": source, "joins": [join]}])
        except (Unsupported, ValueError):
            self._plan_as_written(node["on"], _BOTH)
            raise
        self._source = self._join.columns[: -len(types)]
        self._target = self._join.columns[-len(types) :]
        *self._stored, self._file, self._row = self._target

    def _check(self) -> None:
        if not self._clauses:
            raise InvalidArgument("MERGE needs a clause WHEN MATCHED or WHEN NOT MATCHED")
        if _alias_of(self._node["source"]) == self._alias:
            raise InvalidArgument(
                f"both sides of MERGE are named {self._alias!r}: give one an alias"
            )
        for number, clause in enumerate(self._clauses):
            if not clause["predicate"] and self._kinds[number] in self._kinds[number + 1 :]:
                raise InvalidArgument(
                    "a WHEN clause without AND takes all rows of its kind: put it after the others"
                )
            details = variant(clause["action"])[1]
            if self._node["output"] or any(details[it] for it in details if "predicate" in it):
                raise Unsupported(
                    "MERGE does not take OUTPUT, or WHERE after an action: write WHEN ... AND "
                    "CONDITION THEN"
                )

    def query(self) -> str:
        """Returns the SQL of the query. The column ACTION is null in a row that no clause takes."""
        actions = [variant(it["action"])[0].upper() for it in self._clauses]
        items = [f"{_outer(it)} AS {quoted(it.label or '')}" for it in (self._file, self._row)]
        items.append(_by_clause([f"'{it}'" for it in actions], ACTION))
        rows = [self._values(*pair) for pair in zip(self._clauses, self._kinds, strict=True)]
        for column in self._stored:
            name, old = column.label or "", _outer(column)
            texts = []
            for action, row in zip(actions, rows, strict=True):
                text = old if action == "UPDATE" else "NULL"
                if name in row:
                    text = self._context.conversions.stored(row[name], column.source.type).text
                # Without the cast, CASE would give all its results one type, which may be inexact.
                texts.append(f"cast_to_type({text}, {old})")
            items.append(_by_clause(texts, name))
        joined = select_sql(f"*, {self._chosen_clause()} AS {quoted(_CLAUSE)}", self._join.tree)
        # With a WHEN MATCHED clause, keep the rows to which no clause applies. They are needed to
        # detect a table row that matches two source rows.
        where = "" if _BOTH in self._kinds else f" WHERE {quoted(_CLAUSE)} IS NOT NULL"
        return f"SELECT {', '.join(items)} FROM ({joined}) AS {quoted(_JOINED)}{where}"

    def _chosen_clause(self) -> str:
        """Returns SQL for the number of the WHEN clause that applies to a row. Each clause's
        condition is evaluated only for its kind of row: matched or not matched."""
        cases = dict.fromkeys((_BOTH, _SOURCE_ONLY, _TARGET_ONLY), "")
        for number, (clause, kind) in enumerate(zip(self._clauses, self._kinds, strict=True)):
            node = clause["predicate"]
            condition = self._bound(node, kind, self._visible(kind)).text if node else "true"
            cases[kind] += f"WHEN {condition} THEN {number} "
        chosen = {kind: f"CASE {text}END" if text else "NULL" for kind, text in cases.items()}
        text = f"CASE WHEN {self._file.reference(0).text} IS NULL THEN {chosen[_SOURCE_ONLY]}"
        if _TARGET_ONLY in self._kinds:
            text += f" WHEN {quoted(_HAS_SOURCE)} IS NULL THEN {chosen[_TARGET_ONLY]}"
        return f"{text} ELSE {chosen[_BOTH]} END"

    def _visible(self, kind: str) -> Sequence[Column]:
        sides = {_SOURCE_ONLY: self._source, _TARGET_ONLY: self._target}
        return sides.get(kind, self._join.columns)

    def _values(self, clause: Node, kind: str) -> dict[str, Expression]:
        action, details = variant(clause["action"])
        names: list[str] = []
        nodes: list[Node] = []
        if action == "Update":
            names = [self._column(it["target"].get("ColumnName")) for it in details["assignments"]]
            nodes = [it["value"] for it in details["assignments"]]
        elif action == "Insert":
            names = [*map(self._column, details["columns"])] or self._stored_names()
            nodes, *others = [[]] if details["kind"] == "Row" else details["kind"]["Values"]["rows"]
            if others or len(nodes) != len(names):
                raise InvalidArgument(f"INSERT in MERGE needs one row of {len(names)} VALUES")
        if len(set(names)) < len(names):
            raise InvalidArgument(f"{action.upper()} in MERGE sets a column twice")
        if ALL_COLUMNS in names:
            return {it: self._from_source(it, kind) for it in self._stored_names()}
        columns = [replace(it, alias=_JOINED) for it in self._visible(kind)]
        return {name: self._bound(it, kind, columns) for name, it in zip(names, nodes, strict=True)}

    def _stored_names(self) -> list[str]:
        return [it.label or "" for it in self._stored]

    def _column(self, parts: Node) -> str:
        """Returns the column that a clause sets. The table's alias may stand before it."""
        *table, name = [name_of(it) for it in parts or ()] or [""]
        if not name or table not in ([], [self._alias]):
            raise Unsupported("MERGE sets whole columns, one at a time: write COLUMN_NAME = VALUE")
        if name not in (*self._stored_names(), ALL_COLUMNS):
            raise InvalidArgument(f"the table has no column {name!r}")
        return name

    def _from_source(self, name: str, kind: str) -> Expression:
        if kind == _TARGET_ONLY:
            raise InvalidArgument("WHEN NOT MATCHED BY SOURCE has no source row for UPDATE SET *")
        found = [it for it in self._source if it.label == name and not it.is_hidden]
        if len(found) != 1:
            raise InvalidArgument(
                f"UPDATE SET * and INSERT * need one column {name!r} in the source: select it "
                "there, or name the columns"
            )
        return replace(found[0], alias=_JOINED).reference(0)

    def _bound(self, node: Node, kind: str, columns: Sequence[Column]) -> Expression:
        try:
            expression = self._expressions.bind(node, Scope(self._level, columns))
        except Unsupported:
            self._plan_as_written(node, kind)
            raise
        if expression.traits & (Trait.AGGREGATE | Trait.WINDOW):
            raise Unsupported(
                "a WHEN clause takes no aggregate or window: compute it in the source"
            )
        # A clause for unmatched rows must use the columns of only one side. The join has both sides
        # and would accept any column, so plan the expression separately to check that.
        if expression.type is None or (kind != _BOTH and not expression.name):
            try:
                self._plan_as_written(node, kind)
            except Exception as error:  # Ignore other errors, because rewriting may fix them.
                if "No field named" in str(error):
                    raise
        return expression

    def _plan_as_written(self, expression: Node, kind: str) -> None:
        """Plans an expression against the tables that a clause of this kind may use, and raises
        DataFusion's error if there is one."""
        source, target = self._node["source"], self._node["table"]
        tables = {_SOURCE_ONLY: [source], _TARGET_ONLY: [target]}.get(kind, [source, target])
        items = [{"relation": it, "joins": []} for it in tables]
        self._context.schema_of(select_sql(expression_sql(expression), items))


def _alias_of(table: Node) -> str:
    content = variant(table)[1]
    parts = [content["alias"]["name"]] if content["alias"] else content.get("name")
    return name_of(parts[-1]) if parts else "#source"


def _with_marker(source: Node) -> Node:
    """Adds a column that is null only where an outer join has found no row of the source."""
    rows = select_sql(f"*, true AS {quoted(_HAS_SOURCE)}", [{"relation": source, "joins": []}])
    return derived_table(query_tree(rows), table_alias(_alias_of(source), []))


def _outer(column: Column) -> str:
    return replace(column, alias=_JOINED).reference(0).text


def _by_clause(results: Sequence[str], name: str) -> str:
    cases = " ".join(f"WHEN {number} THEN {it}" for number, it in enumerate(results))
    return f"CASE {quoted(_CLAUSE)} {cases} END AS {quoted(name)}"
