"""Corrects subqueries in expressions, which DataFusion turns into joins."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from enum import IntEnum

from pyarrow import types

from holdfast.errors import Unsupported
from holdfast_gateways.sql.rewriting import conditions
from holdfast_gateways.sql.rewriting.conversions import Conversions
from holdfast_gateways.sql.rewriting.expression import (
    BOOLEAN,
    UNCORRELATED,
    Expression,
    Trait,
    composed,
    corrected,
)
from holdfast_gateways.sql.rewriting.scopes import Column, Relation
from holdfast_gateways.sql.syntax.tree import (
    Node,
    aliased,
    as_query,
    derived_table,
    name_of,
    printed,
    query_tree,
    table_alias,
    variant,
    walk,
)

_PASSED_ON = Trait.CORRECTED | Trait.CLOCK | Trait.RANDOM | Trait.UNREPEATABLE | Trait.UUID
_GROUPING_SETS = ("Rollup", "Cube", "GroupingSets")


class Place(IntEnum):
    """The position of a condition in its query, which decides how a null result is treated."""

    VALUE = 0
    FILTER = 1
    """The condition filters rows, so null and false have the same effect."""
    CONJUNCT = 2
    """The condition must be true for a row to pass WHERE or HAVING."""


def numbered_columns(relation: Relation) -> list[Expression]:
    """Returns references to a query's columns as #0, #1 and so on, for use with `projected`."""
    return [
        Column((), f"#{number}", column.source).reference(UNCORRELATED)
        for number, column in enumerate(relation.columns)
    ]


def projected(relation: Relation, expressions: Sequence[Expression]) -> Relation:
    """Wraps a query in a SELECT of `expressions`, which refer to its `numbered_columns`."""
    if not any(Trait.CORRECTED in it.traits for it in expressions):
        return relation
    select = query_tree("SELECT 1 FROM t")["body"]["Select"]
    names = [f"#{number}" for number in range(len(relation.columns))]
    table = derived_table(as_query(relation.tree), table_alias("#query", names))
    select["from"][0]["relation"] = table
    columns = [
        Column((), column.name, it)
        for column, it in zip(relation.columns, expressions, strict=True)
    ]
    pairs = zip(columns, names, strict=True)
    select["projection"] = [aliased(it.source.text, it.name or name) for it, name in pairs]
    traits = relation.traits | Trait.CORRECTED
    return replace(relation, tree={"Select": select}, columns=columns, traits=traits)


class Subquery:
    """A query within an expression.

    Args:
        relation: The query.
        depth: The nesting depth of the outermost query whose columns it uses.
    """

    def __init__(self, relation: Relation, depth: int) -> None:
        self._relation, self._depth = relation, depth if relation.is_correlated else UNCORRELATED
        self._query = as_query(relation.tree)
        while "Query" in self._query["body"] and not self._query["limit_clause"]:
            self._query = self._query["body"]["Query"] | {"with": self._query["with"]}
        self._select = self._query["body"].get("Select")

    def scalar(self) -> Expression:
        """Returns the query's value. Without a row it is null, which DataFusion overlooks if the
        query's column cannot be null. `nullif` marks the value as nullable."""
        value, relation, select = self._expression(self._relation), self._relation, self._select
        is_filtered = not select or select["having"] or select["qualify"]
        has_row = relation.is_total and not is_filtered and Trait.LIMITED not in relation.traits
        if has_row or value.has(types.is_null):
            return value
        return corrected("nullif({}, NULL)", value, kind=value.type)

    def _expression(self, relation: Relation) -> Expression:
        value = relation.columns[0].source if relation.columns else Expression("", None)
        traits = (relation.traits & _PASSED_ON) | Trait.VARIABLE | Trait.SUBQUERY
        traits |= value.traits & Trait.LOCAL_TIME
        text = f"({printed({'Query': as_query(relation.tree)})})"
        return Expression(text, value.type, traits, self._depth, frozenset([text]))

    def exists(self, is_negated: bool) -> Expression:
        """Returns `EXISTS (query)`. DataFusion turns a correlated query into a join, and would miss
        the one row that an aggregate yields for empty input. That case is rewritten or refused."""
        self._refuse_miscounted("EXISTS")
        if not self._is_correlated_total():
            query = self._expression(self._relation)
            return composed(f"({'NOT ' * is_negated}EXISTS {{}})", [query], BOOLEAN)
        if not self._select["having"]:
            raise Unsupported(
                "a correlated EXISTS of an aggregate without GROUP BY is not supported, and would "
                "always be true: compare (SELECT count(*) ...) with a number"
            )
        return corrected(f"({{}} IS {'NOT ' * is_negated}TRUE)", self._having(), kind=BOOLEAN)

    def quantified(
        self, operand: Expression, sign: str, word: str, place: Place, conversions: Conversions
    ) -> Expression:
        """Returns `operand sign ANY (query)` or `operand sign ALL (query)`, as `word` says.

        It uses the faster IN or NOT IN only where their plans treat nulls correctly.
        """
        self._refuse_miscounted("IN, ANY or ALL")
        if self._is_correlated_total():
            values = conversions.compared([operand, self._expression(self._with(having=None))])
            result = conditions.comparison(sign, *values).marked(Trait.CORRECTED)
            if not self._select["having"]:
                return result
            template = f"CASE WHEN {{}} THEN {{}} ELSE {word == 'ALL'} END"
            return corrected(template, self._having(), result, kind=BOOLEAN)
        operand, relation = self._compared(operand, conversions)
        operands = [operand, self._expression(relation)]
        is_simple = not self._relation.is_correlated and not operand.is_constant
        if (sign, word) == ("=", "ANY") and place >= Place.FILTER:
            return composed("({} IN {})", operands, BOOLEAN)
        if (sign, word) == ("<>", "ALL") and place == Place.CONJUNCT and is_simple:
            return composed("({} NOT IN {})", operands, BOOLEAN)
        return corrected(f"({{}} {sign} {word} {{}})", *operands, kind=BOOLEAN)

    def _compared(
        self, operand: Expression, conversions: Conversions
    ) -> tuple[Expression, Relation]:
        """Prepares `operand` and the query's column for a comparison. A correlated query is edited
        in place, because DataFusion cannot plan it inside another SELECT."""
        items = [variant(it) for it in self._select["projection"]] if self._select else []
        if not self._relation.is_correlated or len(items) != 1 or "Wildcard" in items[0][0]:
            operand, *columns = conversions.compared([operand, *numbered_columns(self._relation)])
            return operand, projected(self._relation, columns)
        operand, value = conversions.compared([operand, self._relation.columns[0].source])
        # Without AS, a cast of the value would have the same name as a correlated column.
        kind, item = items[0]
        name = name_of(item["alias"]) if kind == "ExprWithAlias" else "#value"
        return operand, self._with(projection=[aliased(value.text, name)])

    def _with(self, **clauses: Node) -> Relation:
        body = {"Select": self._select | clauses}
        return replace(self._relation, tree={"Query": self._query | {"body": body}})

    def _is_correlated_total(self) -> bool:
        return self._relation.is_correlated and self._relation.is_total and bool(self._select)

    def _having(self) -> Expression:
        condition = self._with(having=None, projection=[{"UnnamedExpr": self._select["having"]}])
        return replace(self._expression(condition), type=BOOLEAN)

    def _refuse_miscounted(self, operator: str) -> None:
        if not self._relation.is_correlated:
            return
        if Trait.CORRELATED_TOTAL in self._relation.traits:
            raise Unsupported(
                f"a correlated {operator} with an aggregate without GROUP BY in its FROM is not "
                "supported: compare (SELECT count(*) ...) with a number"
            )
        clauses = [self._query["limit_clause"], self._select and self._select["group_by"]]
        if any(name in ("offset", *_GROUPING_SETS) for name, _ in walk(clauses)):
            raise Unsupported(
                f"a correlated {operator} with OFFSET, ROLLUP, CUBE or GROUPING SETS is not "
                "supported: compare (SELECT count(*) ...) with a number, or use a join"
            )
