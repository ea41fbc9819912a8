"""Rewrites a query, an INSERT, an UPDATE or a MERGE."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import date

import pyarrow as pa

from holdfast.errors import Unsupported
from holdfast_gateways.sql.rewriting import times
from holdfast_gateways.sql.rewriting.context import Context, Values
from holdfast_gateways.sql.rewriting.conversions import Conversions
from holdfast_gateways.sql.rewriting.expression import Trait, holds
from holdfast_gateways.sql.rewriting.expressions import ExpressionBinder, python_value
from holdfast_gateways.sql.rewriting.merges import Merge
from holdfast_gateways.sql.rewriting.queries import QueryBinder
from holdfast_gateways.sql.rewriting.scopes import Level, Scope
from holdfast_gateways.sql.rewriting.subqueries import Place
from holdfast_gateways.sql.rewriting.tables import From
from holdfast_gateways.sql.syntax.tokens import QUOTED, STRING, tokens_of
from holdfast_gateways.sql.syntax.tree import (
    Node,
    as_query,
    name_of,
    parsed,
    printed,
    variant,
    verbatim,
)


@dataclass(frozen=True, slots=True)
class Rewritten:
    """A corrected statement that is ready for DataFusion."""

    sql: str
    traits: Trait = Trait.NONE
    precomputed: Mapping[str, str] = field(default_factory=dict)
    """The queries that must run first, in order, keyed by the table names of their results."""
    table_count: int = 0
    has_own_names: bool = True
    """False if the result's columns must take their names from the original statement."""


def rewritten(
    sql: str,
    values: Values | None,
    schema_of: Callable[[str], pa.Schema],
    target: Callable[[], pa.Schema],
    spills: bool,
) -> Rewritten:
    """Returns the corrected statement. Raises Unsupported for one that cannot be corrected.

    Args:
        sql: The statement.
        values: Its parameters, or None while it is only being prepared.
        schema_of: Plans a query.
        target: Returns the columns of the table that an INSERT stores in.
        spills: Whether it will run with the settings that spill to disk.
    """
    prefix, tree, _ = parsed(sql)
    if tree is None:
        raise Unsupported("the statement's syntax is not supported: see the SQL guide")
    kind, content = variant(tree)
    tokens = tokens_of(sql)
    texts = [tokens.string(at) for at in tokens.find(STRING)]
    parameters = map(python_value, (values or {}).values())
    texts += [str(it) for it in parameters if isinstance(it, str | date)]
    conversions = Conversions(any(map(times.is_distant, texts)), spills)
    quotes_expressions = any({*"(."} & {*tokens.name(at)} for at in tokens.find(QUOTED))
    context = Context(schema_of, conversions, values, quotes_expressions)
    binder, level, has_own_names = QueryBinder(context), Level(), True
    if kind == "Query":
        query = binder.bind(content, level)
        content = as_query(query.tree)
        has_own_names = bool(prefix) or all(it.name for it in query.columns)
    elif kind == "Insert" and content["source"]:
        types = {it.name: it.type for it in target()}
        wanted = [types.get(name) for name in [*map(name_of, content["columns"])] or types]
        context.stores_decimals = any(holds(it, pa.types.is_decimal) for it in wanted)
        content = content | {"source": as_query(binder.bind(content["source"], level, wanted).tree)}
    elif kind == "Update":
        content = _update(content, binder.expressions, level)
    elif kind == "Merge":
        sql = Merge(content, binder.expressions, level).query()
        return Rewritten(sql, level.traits, context.precomputed_queries(), context.table_count)
    else:
        return Rewritten(sql)
    sql, queries = prefix + printed({kind: content}), context.precomputed_queries()
    return Rewritten(sql, level.traits, queries, context.table_count, has_own_names)


def _update(node: Node, expressions: ExpressionBinder, level: Level) -> Node:
    scope = Scope(level, From(expressions, level).bind([node["table"]]).columns)
    types = {it.name: it.source.type for it in scope.columns}
    conversions, assignments = expressions.context.conversions, []
    for assignment in node["assignments"]:
        kind = types.get(name_of(assignment["target"]["ColumnName"][0]))
        value = conversions.stored(expressions.bind(assignment["value"], scope), kind)
        assignments.append(assignment | {"value": verbatim(value.text)})
    condition = expressions.rewritten(node["selection"], scope, Place.CONJUNCT)
    return node | {"assignments": assignments, "selection": condition}
