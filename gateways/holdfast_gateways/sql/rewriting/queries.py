"""Binds queries: WITH, SELECT, VALUES, set operations and pipes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from holdfast.errors import Unsupported
from holdfast_gateways.sql.rewriting.context import Context
from holdfast_gateways.sql.rewriting.conversions import sort_key
from holdfast_gateways.sql.rewriting.expression import UNCORRELATED, Expression, Trait
from holdfast_gateways.sql.rewriting.expressions import ExpressionBinder
from holdfast_gateways.sql.rewriting.functions import result_type
from holdfast_gateways.sql.rewriting.scopes import Column, Cte, Level, Relation, Scope
from holdfast_gateways.sql.rewriting.select_list import SelectList, Wanted
from holdfast_gateways.sql.rewriting.subqueries import Place, numbered_columns, projected
from holdfast_gateways.sql.rewriting.tables import From, renamed
from holdfast_gateways.sql.syntax.tree import (
    Node,
    as_query,
    expressions_in,
    name_of,
    query_tree,
    replaced,
    variant,
    verbatim,
)

_ALL_COLUMNS = query_tree("SELECT *")["body"]["Select"]["projection"]


class QueryBinder:
    """Rewrites the queries of one statement."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.expressions = ExpressionBinder(context, self.bind)

    def bind(self, query: Node, level: Level, wanted: Wanted = ()) -> Relation:
        declared = query["with"]["cte_tables"] if query["with"] else []
        ctes = [self._define(it, level, query["with"]["recursive"]) for it in declared]
        wanted = () if query["pipe_operators"] else wanted
        if "Select" in query["body"]:
            body, scope = self._select(query["body"]["Select"], level, wanted)
        else:
            body = self._body(query["body"], level, wanted)
            scope = Scope(level, body.columns, body.columns, prefers_aliases=True)
        tree = query | {"body": body.tree, "order_by": self._order(query, scope)}
        if query["limit_clause"] or query["fetch"]:
            level.traits |= Trait.LIMITED | Trait.UNREPEATABLE
        columns, tree["pipe_operators"] = body.columns, []
        for operator in query["pipe_operators"]:
            step = self._pipe(operator, columns, level)
            columns = step.columns
            tree["pipe_operators"].append(step.tree)
            if any(it.is_padded for it in columns):
                items, alias, columns = From(self.expressions, level).varying(columns)
                renaming = {"As": {"alias": alias["name"]}}
                tree["pipe_operators"] += {"Select": {"exprs": items}}, renaming
        for cte, own_level, order in ctes:
            self._compute_once(cte, own_level, order)
        if ctes:
            tree["with"] = query["with"] | {"cte_tables": [it[0].tree for it in ctes]}
        is_total = body.is_total and not query["pipe_operators"]
        is_correlated = level.outermost < level.depth
        return Relation({"Query": tree}, columns, level.traits, is_correlated, is_total)

    def _define(self, node: Node, level: Level, is_recursive: bool) -> tuple[Cte, Level, int]:
        name, query, own = name_of(node["alias"]["name"]), node["query"], level.nested()
        visible, working = level.nested(), None
        if is_recursive and "SetOperation" in query["body"] and not query["with"]:
            first = self._body(query["body"]["SetOperation"]["left"], level.nested(), ())
            rows = Relation(None, renamed(first.columns, node["alias"]))
            working = own.ctes[name] = Cte(node, rows, True, own.depth)
        relation = self.bind(query, own)
        columns = (working.relation if working and working.uses else relation).columns
        relation = replace(relation, columns=renamed(columns, node["alias"]))
        depth = own.outermost if relation.is_correlated else UNCORRELATED
        tree = node | {"query": as_query(relation.tree)}
        level.ctes[name] = cte = Cte(tree, relation, bool(working and working.uses), depth)
        return cte, visible, self._context.mark()

    def _compute_once(self, cte: Cte, level: Level, order: int) -> None:
        """Precomputes a WITH query if necessary. DataFusion runs it once for each use, which is
        wrong if the runs can give different results, or if it would misplan the query's LIMIT."""
        relation, context = cte.relation, self._context
        differs = cte.uses > 1 and Trait.UNREPEATABLE in relation.traits
        if cte.is_recursive or relation.is_correlated:
            if differs and Trait.RANDOM in relation.traits:
                raise Unsupported(
                    "a recursive or correlated query in WITH that has random values cannot be "
                    "used twice: select it in another query of WITH, and use that one"
                )
        elif differs or (cte.uses and context.misplans_limit(relation, cte.is_used_in_expression)):
            cte.tree["query"] = as_query(context.precomputed(relation, level, order).tree)

    def _body(self, body: Node, level: Level, wanted: Wanted) -> Relation:
        kind, content = variant(body)
        if kind == "Select":
            return self._select(content, level, wanted)[0]
        if kind == "Values":
            return self._values(content, level, wanted)
        if kind == "Query":
            inner = level.nested()
            query = self.bind(content, inner, wanted)
            level.include(inner.traits, inner.outermost)
            if self._context.misplans_limit(query, False):
                return self._context.precomputed(query, inner)
            return query
        if kind != "SetOperation":
            return Relation(body, [])
        sides = [self._body(content[side], level, wanted) for side in ("left", "right")]
        (left, right), columns = self._combined(sides, "ByName" in content["set_quantifier"])
        return Relation({kind: content | {"left": left.tree, "right": right.tree}}, columns)

    def _combined(
        self, sides: Sequence[Relation], by_name: bool
    ) -> tuple[list[Relation], list[Column]]:
        """Prepares the queries of a set operation, and returns them with the result's columns."""
        if by_name:
            sides = [_with_labels(it) for it in sides]
        values = [numbered_columns(it) for it in sides]
        places: dict[object, list[tuple[int, int]]] = {}
        for side, relation in enumerate(sides):
            for number, column in enumerate(relation.columns):
                places.setdefault((by_name and column.label) or number, []).append((side, number))
        columns = []
        for group in places.values():
            sources = [sides[side].columns[number] for side, number in group]
            operands = [values[side][number] for side, number in group]
            # Mark a column of literals such as 1.1 as exact. DataFusion converts it to a decimal by
            # itself, so it needs no cast.
            operands = [
                replace(it, exact=it) if column.source.exact else it
                for it, column in zip(operands, sources, strict=True)
            ]
            operands = list(self._context.conversions.unified(operands))
            for (side, number), operand in zip(group, operands, strict=True):
                values[side][number] = operand
            merged = _of_one_type(operands)
            exact = merged if all(it.source.exact for it in sources) else None
            columns.append(Column((), sources[0].name, replace(merged, exact=exact)))
        return [projected(*pair) for pair in zip(sides, values, strict=True)], columns

    def _values(self, node: Node, level: Level, wanted: Wanted) -> Relation:
        scope, conversions = Scope(level), self._context.conversions
        rows = [[self.expressions.bind(it, scope) for it in row] for row in node["rows"]]
        by_column: list[Sequence[Expression]] = []
        for number, values in enumerate(zip(*rows, strict=True)):
            if number < len(wanted):
                by_column.append([conversions.stored(it, wanted[number]) for it in values])
            elif self._context.stores_decimals:
                by_column.append(conversions.unified([it.exact or it for it in values]))
            else:
                by_column.append(conversions.unified(values))
        texts = [[verbatim(it.text) for it in row] for row in zip(*by_column, strict=True)]
        columns = [
            Column((), f"column{number}", _of_one_type(values))
            for number, values in enumerate(by_column, 1)
        ]
        return Relation({"Values": node | {"rows": texts}}, columns)

    def _select(self, node: Node, level: Level, wanted: Wanted) -> tuple[Relation, Scope]:
        """Returns the corrected SELECT, and the scope in which its ORDER BY is bound."""
        expressions = self.expressions
        tables = From(expressions, level).bind(node["from"], node["selection"])
        kind, grouping = variant(node["group_by"])
        windows = {name_of(name): it for name, it in node["named_window"]}
        is_grouped = kind == "All" or bool(grouping[0])
        scope = Scope(level, tables.columns, windows=windows, is_grouped=is_grouped)
        tree = node | {"from": tables.tree, "named_window": []}  # `Call` inlines named windows.
        tree["selection"] = expressions.rewritten(node["selection"], scope, Place.CONJUNCT)
        is_correlated = level.outermost < level.depth
        written = node["projection"] or (_ALL_COLUMNS if node["flavor"] != "Standard" else [])
        names = self._context.given_names(node, level)
        listed = SelectList(expressions, scope, wanted, names).bind(written)
        if keys := self._flexible_keys(node["group_by"], replace(scope, aliases=listed.columns)):
            scope = replace(scope, group_keys=keys)
            listed = SelectList(expressions, scope, wanted, names).bind(written)
        if written:
            tree |= {"projection": listed.items, "flavor": "Standard"}
        scope = replace(scope, aliases=listed.columns)
        tree["group_by"] = replaced(node["group_by"], lambda it: self._group_key(it, scope))
        outputs = [it.source for it in listed.columns]
        for clause, place in (("having", Place.CONJUNCT), ("qualify", Place.VALUE)):
            if node[clause]:
                outputs.append(expressions.bind(node[clause], scope, place))
                tree[clause] = verbatim(outputs[-1].text)
        if is_correlated and any(Trait.WINDOW in it.traits for it in outputs):
            raise Unsupported(
                "a window function in a correlated subquery is not supported: compute it in a "
                "query of its own, with PARTITION BY, or write a join"
            )
        scope = replace(scope, prefers_aliases=True)
        tree["distinct"] = expressions.rewritten(node["distinct"], scope)
        is_total = not is_grouped and any(Trait.AGGREGATE in it.traits for it in outputs)
        return Relation({"Select": tree}, listed.columns, is_total=is_total), scope

    def _flexible_keys(self, group_by: Node, scope: Scope) -> frozenset[frozenset[str]]:
        """Returns the `leaves` of the GROUP BY keys that have `exact` or `wide` set."""
        outputs = [it.source for it in scope.aliases]
        keys = [it for it in outputs if "All" in group_by and Trait.AGGREGATE not in it.traits]

        written = [self.expressions.bind(it, scope) for it in expressions_in(group_by)]
        keys += [_by_position(it, outputs) for it in written]
        return frozenset(it.leaves for it in keys if (it.exact or it.wide) and not it.is_constant)

    def _group_key(self, node: Node, scope: Scope) -> Node:
        key = self.expressions.bind(node, scope)
        # Keep the alias of a constant, because GROUP BY reads a number as a column position.
        if "Identifier" in node and key.is_constant:
            return node
        return verbatim(key.text)

    def _order(self, query: Node, scope: Scope) -> Node:
        outputs = [it.reference(scope.level.depth) for it in scope.aliases]
        is_distinct = query["body"].get("Select", {}).get("distinct") not in (None, "All")

        def key(node: Node) -> Node:
            written = self.expressions.bind(node["SortKey"], scope)
            meant = _by_position(written, outputs)
            if meant.name[-1:] == ("",):  # The column has no name to refer to.
                meant = written
            # With DISTINCT, ORDER BY may use only the selected expressions, so the key stays as it
            # is.
            changed = meant if is_distinct else sort_key(meant)
            return verbatim((written if changed is meant else changed).text)

        return replaced(query["order_by"], lambda it: key(it) if "SortKey" in it else it)

    def _pipe(self, node: Node, columns: Sequence[Column], level: Level) -> Relation:
        (kind, content), scope = variant(node), Scope(level, columns)
        if kind in ("Select", "Extend"):
            listed = SelectList(self.expressions, scope).bind(content["exprs"])
            kept = columns if kind == "Extend" else []
            return Relation({kind: {"exprs": listed.items}}, [*kept, *listed.columns])
        if kind == "Join":
            joined = From(self.expressions, level).join(Relation(None, columns), content)
            return replace(joined, tree={kind: joined.tree})
        if kind == "As":
            return Relation(node, renamed(columns, {"name": content["alias"], "columns": []}))
        if kind in ("Union", "Intersect", "Except"):
            others = [self._body({"Query": it}, level, ()) for it in content["queries"]]
            queries = [as_query(it.tree) for it in others]
            return Relation({kind: content | {"queries": queries}}, columns)
        if kind == "Aggregate":
            scope = replace(scope, is_grouped=bool(content["group_by_expr"]))
            items = [it["expr"] for it in (*content["group_by_expr"], *content["full_table_exprs"])]
            items = [
                {"ExprWithAlias": it} if it["alias"] else {"UnnamedExpr": it["expr"]}
                for it in items
            ]
            columns = SelectList(self.expressions, scope).bind(items).columns
        level.traits |= Trait.LIMITED | Trait.UNREPEATABLE if kind == "Limit" else Trait.NONE
        return Relation({kind: self.expressions.rewritten(content, scope, Place.CONJUNCT)}, columns)


def _with_labels(query: Relation) -> Relation:
    """Returns the query with its generated column names replaced by those that the user knows."""
    if all(it.name == it.label for it in query.columns):
        return query
    query = replace(query, columns=[replace(it, name=it.label) for it in query.columns])
    return projected(query, [it.marked(Trait.CORRECTED) for it in numbered_columns(query)])


def _by_position(key: Expression, outputs: Sequence[Expression]) -> Expression:
    is_position = key.text.isdecimal() and 0 < key.value <= len(outputs)
    return outputs[key.value - 1] if is_position else key


def _of_one_type(values: Sequence[Expression]) -> Expression:
    """Returns an expression without text that has the common type of a column's `values`."""
    kinds = tuple(dict.fromkeys(it.type for it in values))
    kind = kinds[0] if len(kinds) == 1 else None
    if len(kinds) > 1 and None not in kinds:
        union = " UNION ALL ".join(f"SELECT c{n} FROM operands" for n in range(len(kinds)))
        kind = result_type(union, kinds)
    is_local = any(Trait.LOCAL_TIME in it.traits for it in values)
    return Expression("", kind, Trait.LOCAL_TIME if is_local else Trait.NONE)
