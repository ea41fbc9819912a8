"""Binds FROM. USING and NATURAL become ON, as DataFusion takes their keys from the wrong side."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from holdfast.errors import InvalidArgument, Unsupported
from holdfast_gateways.sql.rewriting import conditions
from holdfast_gateways.sql.rewriting.expression import Expression, Trait, corrected, type_of
from holdfast_gateways.sql.rewriting.expressions import ExpressionBinder
from holdfast_gateways.sql.rewriting.scopes import Column, Level, Relation, Scope
from holdfast_gateways.sql.rewriting.subqueries import Place
from holdfast_gateways.sql.sources.source import READ_BY_FIELD, plain_type
from holdfast_gateways.sql.syntax.tree import (
    Node,
    aliased,
    as_query,
    derived_table,
    name_of,
    query_tree,
    select_sql,
    table_alias,
    variant,
    verbatim,
    walk,
)

_PADS_LEFT = ("Right", "RightOuter", "FullOuter")
_PADS_RIGHT = ("Left", "LeftOuter", "FullOuter")


def renamed(columns: Sequence[Column], alias: Node) -> list[Column]:
    """Returns the columns under an alias such as `AS t (a, b)`."""
    names = [name_of(it["name"]) for it in alias["columns"]]
    names += [it.name for it in columns[len(names) :]]  # type: ignore[misc]
    table = (name_of(alias["name"]),)
    return [Column(table, name, it.source) for it, name in zip(columns, names, strict=False)]


class From:
    """The FROM clause of one query."""

    def __init__(self, expressions: ExpressionBinder, level: Level) -> None:
        self._context, self._expressions, self._level = expressions.context, expressions, level
        self._needs_names = False

    def bind(self, items: list[Node], where: Node = None) -> Relation:
        trees, columns = [], list[Column]()
        for item in items:
            joined = self._joined(item, columns, where)
            trees.append(joined.tree)
            columns += joined.columns
        return Relation(trees, columns)

    def _joined(self, item: Node, before: Sequence[Column], where: Node = None) -> Relation:
        for operator, constraint in (variant(it["join_operator"]) for it in item["joins"]):
            merges = variant(constraint or "None")[0] in ("Using", "Natural")
            self._needs_names |= merges or operator in _PADS_LEFT + _PADS_RIGHT
        left = self._table(item["relation"], before)
        first, joins = left.tree, []
        for done, join in enumerate(item["joins"], 1):
            left = self.join(left, join, before)
            joins.append(left.tree)
            if any(it.is_padded for it in left.columns):
                items, alias, columns = self.varying(left.columns)
                select = query_tree("SELECT 1")["body"]["Select"]
                select |= {"projection": items, "from": [{"relation": first, "joins": joins}]}
                later = [variant(it["join_operator"])[0] for it in item["joins"][done:]]
                if where and not any(it.startswith(("Right", "Full")) for it in later):
                    select["selection"] = verbatim(self._early_filter(where, left.columns))
                first = derived_table(as_query({"Select": select}), alias)
                joins, left = [], replace(left, columns=columns)
        return replace(left, tree={"relation": first, "joins": joins})

    def _early_filter(self, where: Node, columns: Sequence[Column]) -> str:
        """Returns the part of WHERE that needs only `columns`, for the optimizer to push down."""
        (kind, content), scope = variant(where), Scope(Level(self._level.depth), columns)
        if kind == "BinaryOp" and content["op"] == "And":
            return " AND ".join(
                self._early_filter(content[it], columns) for it in ("left", "right")
            )
        names = ({name: it} for name, it in walk(where) if name.endswith("Identifier"))
        has_query = any(name == "body" for name, _ in walk(where))
        if has_query or not all(self._expressions.bind(it, scope).type for it in names):
            return "true"
        bound = self._expressions.bind(where, scope, Place.CONJUNCT)
        return "true" if Trait.RANDOM in bound.traits else bound.text

    def varying(self, columns: Sequence[Column]) -> tuple[list[Node], Node, list[Column]]:
        """Returns the select list, the alias and the columns of a query around an outer join.

        DataFusion takes a column that is constant before the join to be constant after it, despite
        its new nulls, and would neither sort nor group by it. The query hides that it was constant.
        """
        alias, depth, items = self._context.new_name(), self._level.depth, []
        result = [replace(it, alias=alias, is_padded=False) for it in columns]
        for column, moved in zip(columns, list(result), strict=True):
            if not column.name:
                raise Unsupported("name each column before an outer join with AS")
            old, new = column.reference(depth).text, moved.reference(depth).text
            text = f"CASE WHEN random() < 2 THEN {old} END" if column.is_padded else old
            items.append(aliased(text, column.name))
            for at, it in enumerate(result):
                if it.merged and old in it.merged.text:
                    merged = replace(it.merged, text=it.merged.text.replace(old, new))
                    result[at] = replace(it, merged=merged.marked(Trait.CORRECTED))
        return items, table_alias(alias, []), result

    def join(self, left: Relation, join: Node, before: Sequence[Column] = ()) -> Relation:
        right = self._table(join["relation"], [*before, *left.columns])
        operator, constraint = variant(join["join_operator"])
        pads_left, pads_right = operator in _PADS_LEFT, operator in _PADS_RIGHT
        left, right = _padded(left) if pads_left else left, _padded(right) if pads_right else right
        columns = [*left.columns, *right.columns]
        kind, content = variant(constraint or "None")
        if kind == "On":
            condition = self._expressions.bind(content, Scope(self._level, columns), Place.FILTER)
            if (pads_left or pads_right) and condition.depth < self._level.depth:
                raise _correlated_outer_join()
            constraint = {"On": verbatim(condition.text)}
        elif kind in ("Using", "Natural"):
            names = [name_of(it[-1]) for it in content] if content else _shared_names(left, right)
            constraint, columns = self._merged(operator, names, left.columns, right.columns)
        if (left.is_correlated and pads_left) or (right.is_correlated and pads_right):
            raise _correlated_outer_join()
        if "Semi" in operator or "Anti" in operator:
            columns = list(right.columns if operator.startswith("Right") else left.columns)
        rewritten = {"relation": right.tree}
        if constraint:
            rewritten["join_operator"] = {operator: constraint}
        is_correlated = left.is_correlated or right.is_correlated
        return Relation(join | rewritten, columns, is_correlated=is_correlated)

    def _merged(
        self, operator: str, names: list[str], left: Sequence[Column], right: Sequence[Column]
    ) -> tuple[Node, list[Column]]:
        """Returns the ON condition that replaces USING, and the join's columns. Each pair of key
        columns appears as one merged column."""
        columns, equalities = [*left, *right], []
        conversions, depth = self._context.conversions, self._level.depth
        for name in names:
            places = [_place_of(name, left), len(left) + _place_of(name, right)]
            keys = [columns[at].merged or columns[at].reference(depth) for at in places]
            equalities.append(conditions.comparison("=", *conversions.equated(keys)))
            # Like DataFusion, list the merged key with the table whose name sorts first.
            shown, other = sorted(places, key=lambda at: columns[at].table)
            if operator == "FullOuter":
                merged = corrected("coalesce({}, {})", *conversions.unified(keys))
                merged = replace(merged, name=(name,))
            else:
                merged = keys[operator in _PADS_LEFT]
            columns[shown] = replace(columns[shown], merged=merged)
            columns[other] = replace(columns[other], merged=None, is_hidden=True)
        condition = conditions.connected("AND", equalities).text if names else "true"
        return {"On": verbatim(condition)}, columns

    def _table(self, node: Node, before: Sequence[Column]) -> Relation:
        """Binds one table of FROM, which is correlated if it uses columns of an outer query."""
        kind, content = variant(node)
        if kind == "NestedJoin" and not content["alias"]:
            table = self._joined(content["table_with_joins"], before)
            tree = {kind: content | {"table_with_joins": table.tree}}
            return replace(table, tree=tree if table.tree["joins"] else table.tree["relation"])
        if kind == "NestedJoin":  # As a subquery, it has the merged keys of USING.
            query = query_tree(select_sql("*", [content["table_with_joins"]]))
            table = self._derived(derived_table(query, content["alias"])["Derived"], before)
        elif kind == "Derived":
            table = self._derived(content, before)
        elif kind == "UNNEST":
            table = self._unnested(content, before)
        else:
            table = self._named(node)
        alias = variant(table.tree)[1]["alias"]
        columns = renamed(table.columns, alias) if alias else table.columns
        return self._named_apart(replace(table, columns=columns), before)

    def _named_apart(self, table: Relation, before: Sequence[Column]) -> Relation:
        """Renames the columns that have the same name as a column of an earlier table.

        DataFusion pushes filters through a join by column name, and could pick the wrong table. If
        the query has USING or an outer join, columns without a name get one too.
        """
        taken = {it.name for it in before if it.name}
        is_unnamed = self._needs_names and not all(it.table and it.name for it in table.columns)
        if not is_unnamed and taken.isdisjoint(it.name for it in table.columns):
            return table
        (kind, content), new_name = variant(table.tree), self._context.new_name
        is_named = content["alias"] or (kind == "Table" and table.columns[0].table)
        alias = table.columns[0].table[-1] if is_named else new_name()
        names = [
            it.name if it.name and it.name not in taken else new_name(it.name or "column")
            for it in table.columns
        ]
        columns = [
            replace(column, name=name, alias="" if column.table == (alias,) else alias)
            for column, name in zip(table.columns, names, strict=True)
        ]
        tree = {kind: content | {"alias": table_alias(alias, names)}}
        return replace(table, tree=tree, columns=columns)

    def _derived(self, content: Node, before: Sequence[Column]) -> Relation:
        level = self._level.nested(Scope(self._level, before) if content["lateral"] else None)
        query = self._expressions.bind_query(content["subquery"], level)
        self._level.include(level.traits, level.outermost)
        is_correlated = level.outermost < self._level.depth
        if is_correlated and query.is_total:
            self._level.traits |= Trait.CORRELATED_TOTAL
        if self._context.misplans_limit(query, level.is_in_expression):
            query = self._context.precomputed(query, level)
        tree = {"Derived": content | {"subquery": as_query(query.tree)}}
        return Relation(tree, query.columns, is_correlated=is_correlated)

    def _unnested(self, content: Node, before: Sequence[Column]) -> Relation:
        scope = Scope(self._level, before)
        lists = [self._expressions.bind(it, scope) for it in content["array_exprs"]]
        columns = [Column((), None, Expression("", type_of("unnest({})", [it]))) for it in lists]
        tree = {"UNNEST": content | {"array_exprs": [verbatim(it.text) for it in lists]}}
        return Relation(tree, columns)

    def _named(self, node: Node) -> Relation:
        """Binds a table, a query that WITH has named, or the call of a table function."""
        kind, content = variant(node)
        name = tuple(name_of(it) for it in content.get("name", ()))
        is_call = kind != "Table" or content["args"] is not None
        if is_call or len(name) > 1 or not (cte := self._level.ctes.get(name[0])):
            schema = self._context.table_schema({kind: content | {"alias": None}})
            table = (f"{name[0]}()",) if is_call and name else name
            sources = [
                Expression("", plain_type(it.type), is_read_by_field=it.metadata == READ_BY_FIELD)
                for it in schema
            ]
            return Relation(node, [*map(partial(Column, table), schema.names, sources)])
        cte.uses += 1
        cte.is_used_in_expression |= self._level.is_in_expression
        self._level.include(cte.relation.traits, cte.depth)
        return Relation(node, cte.relation.columns, is_correlated=cte.relation.is_correlated)


def _padded(side: Relation) -> Relation:
    columns = [
        replace(it, source=replace(it.source, is_read_by_field=False), is_padded=True)
        for it in side.columns
    ]
    return replace(side, columns=columns)


def _shared_names(left: Relation, right: Relation) -> list[str]:
    names = {it.label for it in left.columns}
    return [it.label for it in right.columns if it.label in names and it.label and not it.is_hidden]


def _place_of(name: str, columns: Sequence[Column]) -> int:
    places = [at for at, it in enumerate(columns) if it.label == name and not it.is_hidden]
    if len(places) != 1:
        raise InvalidArgument(f"each side of a join must have one column {name!r}: use ON")
    return places[0]


def _correlated_outer_join() -> Unsupported:
    return Unsupported(
        "an outer join within a subquery cannot use columns of the query around it: "
        "compare them in the subquery's WHERE, or join all tables in one query"
    )
