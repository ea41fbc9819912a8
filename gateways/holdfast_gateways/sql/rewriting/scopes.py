"""Finds the column that a name stands for, by DataFusion's rules."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.rewriting.expression import UNCORRELATED, Expression, Trait, field_of
from holdfast_gateways.sql.syntax.tokens import quoted
from holdfast_gateways.sql.syntax.tree import Node, escaped, string_literal

GENERATED = " #generated "
"""The separator in a generated name, between the user's label and a unique number."""


@dataclass(frozen=True, slots=True)
class Column:
    """A column of a table or query."""

    table: tuple[str, ...]
    name: str | None
    """None if DataFusion names it after its expression."""
    source: Expression
    """The expression that computes the column. Its text is empty for a column that is only read."""
    merged: Expression | None = None
    """For a column that JOIN USING names, the expression that its unqualified name refers to."""
    is_hidden: bool = False
    """Whether `*` omits this column, because JOIN USING has merged it with the other side's."""
    is_padded: bool = False
    """Whether the join that is being bound fills this column with nulls for unmatched rows."""
    alias: str = ""
    """The alias that the rewriter gave the column's table, if any. It replaces `table` in SQL."""

    @property
    def label(self) -> str | None:
        """The column's name as the user knows it, without any generated suffix."""
        return self.name and self.name.partition(GENERATED)[0]

    def reference(self, depth: int, text: str = "") -> Expression:
        """Returns an expression that refers to the column. `text` is the user's spelling of it."""
        table = (self.alias,) if self.alias else self.table
        name, source = (*table, self.name or ""), self.source
        text = "" if self.alias or self.name != self.label else text
        traits = Trait.VARIABLE | (source.traits & Trait.LOCAL_TIME)
        text = text or ".".join(map(quoted, name))
        leaves = frozenset(name[-1:])
        result = Expression(text, source.type, traits, depth, leaves, name=name)
        is_stored = source.is_read_by_field and not source.text
        return replace(result, is_single=source.is_single, is_read_by_field=is_stored)


@dataclass(frozen=True, slots=True)
class Relation:
    """A rewritten query, or a part of one."""

    tree: Node
    columns: Sequence[Column]
    traits: Trait = Trait.NONE
    is_correlated: bool = False
    is_total: bool = False
    """Whether the query aggregates without GROUP BY, and so has a row even for empty input."""


@dataclass(slots=True)
class Cte:
    """A common table expression: a query that WITH has named."""

    tree: Node
    """The definition, whose query is replaced if it is precomputed."""
    relation: Relation
    is_recursive: bool
    depth: int = UNCORRELATED
    """The depth of the outermost query whose columns this one uses. Queries that read this one
    inherit the depth."""
    uses: int = 0
    is_used_in_expression: bool = False


@dataclass(slots=True)
class Level:
    """The state of one query or subquery, which collects the traits of its expressions."""

    depth: int = 0
    outer: Scope | None = None
    """The scope that resolves the names which this query's own tables lack."""
    ctes: dict[str, Cte] = field(default_factory=dict)
    is_in_expression: bool = False
    traits: Trait = Trait.NONE
    outermost: int = UNCORRELATED
    """The smallest `depth` of the query's expressions. The query is correlated if this is less than
    the query's own `depth`."""

    def nested(self, outer: Scope | None = None) -> Level:
        return Level(self.depth + 1, outer or self.outer, dict(self.ctes), self.is_in_expression)

    def include(self, traits: Trait, depth: int) -> None:
        """Adds the traits and the correlation depth of an expression or subquery to this level."""
        self.traits, self.outermost = self.traits | traits, min(self.outermost, depth)


@dataclass(frozen=True, slots=True)
class Scope:
    """The columns, aliases and windows that the expressions of one clause can refer to."""

    level: Level
    columns: Sequence[Column] = ()
    aliases: Sequence[Column] = ()
    """The columns of the result."""
    prefers_aliases: bool = False
    windows: Mapping[str, Node] = field(default_factory=dict)
    is_grouped: bool = False
    is_in_equality: bool = False
    group_keys: frozenset[frozenset[str]] = frozenset()
    """The `leaves` of the GROUP BY keys. An expression with the same leaves must be rewritten
    exactly like its key."""

    def find(self, parts: Sequence[str], text: str) -> Expression:
        """Returns a column or one of its fields. Its type is None if there is no such column."""
        scope: Scope | None = self
        while scope is not None:
            for count in range(min(len(parts), 4), 0, -1):
                if found := scope._column(parts[:count], "" if parts[count:] else text):
                    is_joined = len({it.table for it in scope.columns}) > 1
                    # DataFusion loses a struct's field if that field is a join key and is read on
                    # its own. So read the whole struct.
                    if self.is_in_equality and is_joined:
                        found = replace(found, is_read_by_field=False)
                    for name in parts[count:]:
                        found = field_of(found, f"{{0}}[{escaped(string_literal(name))}]")
                    return found
            scope = scope.level.outer
        return Expression(text, None, Trait.VARIABLE, name=tuple(parts))

    def _column(self, parts: Sequence[str], text: str) -> Expression | None:
        *table, name = parts
        depth = self.level.depth
        outputs = [it for it in self.aliases if it.label == name and not table]
        inputs = [it for it in self.columns if it.label == name and _is_in(it, table)]
        found = outputs if outputs and (self.prefers_aliases or not inputs) else inputs
        if len({it.table for it in found if it.table}) > 1 and not table:
            raise InvalidArgument(f"several tables have a column {name!r}: name its table too")
        if not found:
            return None
        if found is outputs and not self.prefers_aliases:
            return found[0].source
        return (not table and found[0].merged) or found[0].reference(depth, text)


def _is_in(column: Column, table: Sequence[str]) -> bool:
    """Returns whether `table`, a possibly empty or partial table name, qualifies the column."""
    if not table:
        return not column.is_hidden
    pairs = zip(reversed(table), reversed(column.table), strict=False)
    return bool(column.table) and all(one == other for one, other in pairs)
