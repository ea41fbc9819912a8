"""Binds the list after SELECT."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pyarrow as pa
from pyarrow.types import is_floating, is_interval

from holdfast_gateways.sql.rewriting.expression import Expression, Trait
from holdfast_gateways.sql.rewriting.expressions import ExpressionBinder
from holdfast_gateways.sql.rewriting.scopes import Column, Scope
from holdfast_gateways.sql.syntax.tree import (
    Node,
    aliased,
    expression_sql,
    name_of,
    variant,
    verbatim,
)

Wanted = Sequence[pa.DataType | None]
"""The types of the target columns of an INSERT, in the order of the query's columns."""


class SelectList:
    """The items of one SELECT, and the columns that they produce.

    Args:
        expressions: Binds each item.
        scope: The columns that the items can refer to.
        wanted: The types of the columns into which an INSERT stores the items.
        given_names: DataFusion's column names, if known. They are used for items without AS.
    """

    def __init__(
        self,
        expressions: ExpressionBinder,
        scope: Scope,
        wanted: Wanted = (),
        given_names: Sequence[str] = (),
    ) -> None:
        self._context, self._expressions, self._scope = expressions.context, expressions, scope
        self._wanted, self._given_names = wanted, given_names
        self.items: list[Node] = []
        self.columns: list[Column] = []
        self._unqualified: set[str] = set()
        self._qualified: list[tuple[int, int]] = []

    def bind(self, items: Sequence[Node]) -> SelectList:
        for kind, content in map(variant, items):
            if kind == "UnnamedExpr":
                self._add(self._expressions.bind(content, self._scope), None, content)
            elif kind == "ExprWithAlias":
                alias = name_of(content["alias"])
                self._add(self._expressions.bind(content["expr"], self._scope), alias)
            else:
                self._add_all(kind, content)
        # DataFusion refuses a result that has both `a.id` and a plain `id`, such as the merged key
        # of JOIN USING. So the qualified column gets a generated name.
        for item, column in self._qualified:
            if self.columns[column].name in self._unqualified:
                source = self.columns[column].source
                name = self._context.new_name(source.name[-1])
                self.items[item] = aliased(source.text, name)
                self.columns[column] = Column((), name, source)
        return self

    def _add(self, expression: Expression, alias: str | None, node: Node = None) -> None:
        number, context = len(self.columns), self._context
        written = expression.name
        if number < len(self._wanted):
            expression = context.conversions.stored(expression, self._wanted[number])
        elif context.stores_decimals:
            expression = expression.exact or expression
        name = alias or (written[-1] if written else None)
        if name is None and number < len(self._given_names):
            name = self._given_names[number]
        # Floats and intervals need a name: ORDER BY wraps them in an expression, in which it cannot
        # refer to a column by position.
        needs_name = not name and (expression.has(is_floating) or expression.has(is_interval))
        if alias or needs_name or Trait.CORRECTED in expression.traits:
            if name and not alias:
                self._unqualified.add(name)
            name = name or context.new_name(expression_sql(node))
            self.items.append(aliased(expression.text, name))
            self.columns.append(Column((), name, expression))
        else:
            self._qualified.append((len(self.items), number))
            self.items.append({"UnnamedExpr": verbatim(expression.text)})
            self.columns.append(Column(written[:-1], name, expression))

    def _add_all(self, kind: str, content: Node) -> None:
        """Adds `*` or `t.*`, expanded to single columns if some are renamed or merged by USING."""
        scope, options = self._scope, content if kind == "Wildcard" else content[1]
        if kind == "Wildcard":
            columns = [it for it in scope.columns if not it.is_hidden]
        else:
            table = name_of(content[0]["ObjectName"][-1])
            columns = [it for it in scope.columns if table in it.table[-1:]]
            columns = [replace(it, merged=None, is_hidden=False) for it in columns]
        left_out = _identifiers(options["opt_exclude"]) + _identifiers(options["opt_except"])
        items = (options["opt_replace"] or {}).get("items", [])
        others = {
            name_of(it["column_name"]): self._expressions.bind(it["expr"], scope) for it in items
        }
        is_renamed = any(it.alias or it.name != it.label for it in columns)
        is_written_out = (kind == "Wildcard" and len(columns) < len(scope.columns)) or (
            is_renamed and bool(kind != "Wildcard" or left_out or others)
        )
        for column in columns:
            if column.label in left_out:
                continue
            other = others.get(column.label or "")
            value = other or column.merged or column.reference(scope.level.depth)
            if is_written_out:
                self._add(value, column.name if other else None)
            elif other:
                self.columns.append(Column((), column.name, value))
            else:
                self.columns.append(replace(column, source=value))
        if is_written_out:
            return
        if items:
            texts = [verbatim(others[name_of(it["column_name"])].text) for it in items]
            items = [it | {"expr": text} for it, text in zip(items, texts, strict=True)]
            options = options | {"opt_replace": {"items": items}}
        self.items.append({kind: options if kind == "Wildcard" else (content[0], options)})


def _identifiers(node: Node) -> list[str]:
    if isinstance(node, dict) and "quote_style" in node:
        return [name_of(node)]
    parts = node.values() if isinstance(node, dict) else node or ()
    return [name for part in parts for name in _identifiers(part)]
