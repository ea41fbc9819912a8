"""Finds the column that a name stands for, by DataFusion's rules."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.rewriting.expression import UNCORRELATED, Expression, Trait, field_of
from holdfast_gateways.sql.syntax.tokens import quoted
from holdfast_gateways.sql.syntax.tree import Node, escaped, string_literal

GENERATED = " #generated "
"""Stands between the label and the number of a name that the user did not give."""


@dataclass(frozen=True, slots=True)
class Column:
    """A column of a table or query."""

    table: tuple[str, ...]
    name: str | None
    """None if DataFusion names it after its expression."""
    source: Expression
    """What gives it its values. It has no text if no expression does."""
    merged: Expression | None = None
    """For a key of USING: what its name alone stands for."""
    is_hidden: bool = False
    """Whether it is the other key of USING, which `*` leaves out."""

    alias: str = ""
    """The name that its table was given in the place of `table`, if any."""

    @property
    def label(self) -> str | None:
        """The name by which the user knows it."""
        return self.name and self.name.partition(GENERATED)[0]

    def reference(self, depth: int, text: str = "") -> Expression:
        """Returns the expression that names it. `text` is how the user has written that."""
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
    """Whether it aggregates without GROUP BY, and so has a row even if its input has none."""


@dataclass(slots=True)
class Cte:
    """A query that WITH has named."""

    tree: Node
    """Its definition, which changes if it is computed in advance."""
    relation: Relation
    is_recursive: bool
    depth: int = UNCORRELATED
    """Like that of an expression, since a query that reads it depends on the same columns."""
    uses: int = 0
    is_used_in_expression: bool = False


@dataclass(slots=True)
class Level:
    """One query of a statement. It collects what its parts have."""

    depth: int = 0
    outer: Scope | None = None
    """Where names are looked for that its own tables lack."""
    ctes: dict[str, Cte] = field(default_factory=dict)
    is_in_expression: bool = False
    traits: Trait = Trait.NONE
    outermost: int = UNCORRELATED
    """The least `depth` of its expressions."""

    def nested(self, outer: Scope | None = None) -> Level:
        """Returns the level of a query within this one."""
        return Level(self.depth + 1, outer or self.outer, dict(self.ctes), self.is_in_expression)

    def include(self, traits: Trait, depth: int) -> None:
        """Notes a part."""
        self.traits, self.outermost = self.traits | traits, min(self.outermost, depth)


@dataclass(frozen=True, slots=True)
class Scope:
    """What the expressions of one clause can name."""

    level: Level
    columns: Sequence[Column] = ()
    aliases: Sequence[Column] = ()
    """The columns of the result."""
    prefers_aliases: bool = False
    windows: Mapping[str, Node] = field(default_factory=dict)
    is_grouped: bool = False
    is_in_equality: bool = False
    group_keys: frozenset[frozenset[str]] = frozenset()
    """The `leaves` of expressions that must keep the form that they have in GROUP BY."""

    def find(self, parts: Sequence[str], text: str) -> Expression:
        """Returns a column or one of its fields. Its type is None if there is no such column."""
        scope: Scope | None = self
        while scope is not None:
            for count in range(min(len(parts), 4), 0, -1):
                if found := scope._column(parts[:count], "" if parts[count:] else text):
                    is_joined = len({it.table for it in scope.columns}) > 1
                    if self.is_in_equality and is_joined:  # A join's key would lose the field.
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
    """Returns whether a column can be named after these parts of a table's name."""
    if not table:
        return not column.is_hidden
    pairs = zip(reversed(table), reversed(column.table), strict=False)
    return bool(column.table) and all(one == other for one, other in pairs)
