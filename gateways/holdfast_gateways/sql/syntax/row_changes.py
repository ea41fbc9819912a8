"""Turns an INSERT, DELETE, UPDATE or MERGE into a query of the rows that it stores or removes."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

import pyarrow as pa

from holdfast.errors import InvalidArgument, Unsupported
from holdfast_gateways.sql.engine.types import sql_type
from holdfast_gateways.sql.sources.iceberg import FILE, ROW
from holdfast_gateways.sql.syntax.tokens import (
    NAME,
    Edits,
    Tokens,
    distinct_names,
    quoted,
    tokens_of,
)
from holdfast_gateways.sql.syntax.versions import MARK

TARGET = "#target"
"""The name under which the query reads the changed table, with each row's `POSITION`."""
ACTION = "#action"
"""The query's column for "INSERT", "UPDATE" or "DELETE". It is null if no clause takes the row."""
_BOTH, _SOURCE_ONLY, _TARGET_ONLY = "MATCHED", "NOT MATCHED BY TARGET", "NOT MATCHED BY SOURCE"
_ACTIONS = {
    _BOTH: ("UPDATE", "DELETE"),
    _SOURCE_ONLY: ("INSERT",),
    _TARGET_ONLY: ("UPDATE", "DELETE"),
}
_NOT_IN_VALUES = ("WHERE", "RETURNING", "LIMIT")
_EXACT = {"VARCHAR": r"\('[^']*'\)"} | dict.fromkeys(("INTEGER", "BIGINT"), r"\(-?\d{1,9}\)")
"""Literals that need no cast for a type, which would double the time for a long list."""
_NO_POSITION = "CAST(if(#1 IS NULL, NULL, NULL) AS BIGINT)"
"""A null that names a column, so that DuckDB accepts no aggregate beside it."""
_QUERY_STARTS = ("SELECT", "WITH", "VALUES", "FROM", "PIVOT", "UNPIVOT", "(")


class _Clause(NamedTuple):
    """What happens to the rows that meet a condition."""

    condition: str
    action: str
    values: dict[str, str]
    """The SQL for each column that the clause sets."""


def inserted_rows(sql: str, schema: pa.Schema) -> tuple[str, pa.Schema]:
    """Takes what follows INSERT INTO TABLE. Returns its query, and the columns that it fills."""
    tokens, start = tokens_of(sql), 0
    if tokens.word(0) == "(" and tokens.word(1) not in _QUERY_STARTS:
        names = _column_list(tokens, 0, schema, "")
        start, schema = tokens.partner[0] + 1, pa.schema(map(schema.field, names))
    edits: Edits = {}
    if tokens.word(start) == "VALUES":
        # Cast each value by itself. A common type for all rows could turn '007' into 7.
        types = [*map(sql_type, schema.types)]
        for row in tokens.items(start + 1, len(tokens)):
            for item, kind in zip(_values(tokens, row, len(types)), types, strict=True):
                text = _expression(tokens, item)
                if not re.fullmatch(_EXACT.get(kind, r"\(NULL\)"), text):
                    edits |= dict.fromkeys(item, "") | {item.start: f"CAST({text} AS {kind})"}
    return tokens.text(start, len(tokens), edits), schema


def with_types(query: str, schema: pa.Schema) -> str:
    """Returns a query whose columns are cast, by position, to those of `schema`."""
    casts = (f"CAST(c{at} AS {sql_type(kind)}) AS c{at}" for at, kind in enumerate(schema.types))
    names = ", ".join(f"c{at}" for at in range(len(schema)))
    return f'SELECT {", ".join(casts)} FROM ({query}) AS "#rows" ({names})'


def changed_rows(kind: str, sql: str, alias: str, schema: pa.Schema) -> str:
    """Returns the query of a DELETE, UPDATE or MERGE, from the SQL after its table's alias.

    Its columns are the `POSITION` of the table's row, `ACTION`, and the row to store, if any.
    """
    tokens = tokens_of(sql)
    schema = pa.schema(zip(distinct_names(schema.names), schema.types, strict=True))
    if kind == "merge":
        return _Merge(tokens, alias, schema).query()
    end = _first(tokens, range(len(tokens)), "WHERE")
    if kind == "delete" and end:
        raise Unsupported(
            "DELETE does not take that clause: name other tables in a subquery of WHERE"
        )
    values = _assignments(tokens, range(end), schema, alias) if kind == "update" else {}
    if end == len(tokens) - 1:
        raise InvalidArgument(f"the {kind.upper()} statement ends too early")
    where = (
        f" WHERE {_expression(tokens, range(end + 1, len(tokens)))}" if end < len(tokens) else ""
    )
    rows = f"{quoted(TARGET)} AS {quoted(alias)}{where}"
    stored = schema if values else pa.schema([])
    return _unpacked([_select([_Clause("true", kind.upper(), values)], alias, stored, rows)])


class _Merge:
    """One MERGE. Each kind of WHEN clause gets a join of its own, and so sees only its columns."""

    def __init__(self, tokens: Tokens, alias: str, schema: pa.Schema) -> None:
        self._tokens, self._alias, self._schema = tokens, alias, schema
        outermost = set(tokens.outermost(0, len(tokens)))
        self._starts = [at for at in tokens.find("WHEN (NOT )?MATCHED") if at in outermost]
        if len(tokens) < 2:
            raise InvalidArgument("the MERGE statement ends too early")
        if not self._starts:
            raise InvalidArgument("MERGE needs a clause WHEN MATCHED or WHEN NOT MATCHED")
        self._on = on = _first(tokens, range(self._starts[0]), "ON")
        if tokens.word(0) != "USING" or not 1 < on < self._starts[0] - 1:
            raise InvalidArgument("write MERGE INTO TABLE_NAME USING SOURCE ON CONDITION WHEN ...")
        names = [at for at in tokens.outermost(1, on) if re.fullmatch(NAME, tokens.words[at])]
        self._source = tokens.name(names[-1]).partition(MARK)[0] if names else "#source"
        if self._source.lower() == alias.lower():
            raise InvalidArgument(f"both sides of MERGE are named {alias!r}: give one an alias")

    def query(self) -> str:
        tokens, clauses = self._tokens, dict[str, list[_Clause]]()
        for start, end in pairwise([*self._starts, len(tokens)]):
            kind, clause = self._clause(range(start + 1, end))
            if any(it.condition == "true" for it in clauses.setdefault(kind, [])):
                raise InvalidArgument(
                    "a WHEN clause without AND takes all rows of its kind: put it after the others"
                )
            clauses[kind].append(clause)
        source, target = (
            f'"#source" AS {quoted(self._source)}',
            f"{quoted(TARGET)} AS {quoted(self._alias)}",
        )
        on = f"ON ({tokens.text(self._on + 1, self._starts[0])})"
        joins = {
            _BOTH: f"{source} JOIN {target} {on}",
            _SOURCE_ONLY: f"{source} ANTI JOIN {target} {on}",
            _TARGET_ONLY: f"{target} ANTI JOIN {source} {on}",
        }
        selects = [
            _select(each, self._alias, self._schema, joins[it]) for it, each in clauses.items()
        ]
        # The source runs once, so that all joins see the same rows.
        rows = f"FROM {tokens.text(1, self._on)}"
        return f'WITH "#source" AS MATERIALIZED ({rows}) {_unpacked(selects)}'

    def _clause(self, place: range) -> tuple[str, _Clause]:
        tokens = self._tokens
        starts = (
            at for at in tokens.outermost(place.start, place.stop) if tokens.words[at] == "THEN"
        )
        then = next(
            (at for at in starts if tokens.word(at + 1) in ("UPDATE", "DELETE", "INSERT")), 0
        )
        end = _first(tokens, range(place.start, then), "AND")
        kind = " ".join(tokens.words[place.start : end])
        kind, action = _SOURCE_ONLY if kind == "NOT MATCHED" else kind, tokens.word(then + 1)
        rest = range(then + 2, place.stop)
        if action not in _ACTIONS.get(kind, ()) or (action == "DELETE" and rest):
            raise InvalidArgument(
                "MERGE takes WHEN MATCHED or WHEN NOT MATCHED BY SOURCE with THEN UPDATE or "
                "DELETE, and WHEN NOT MATCHED with THEN INSERT"
            )
        condition = f"({tokens.text(end + 1, then)})" if end < then else "true"
        return kind, _Clause(condition, action, self._values(kind, action, rest))

    def _values(self, kind: str, action: str, place: range) -> dict[str, str]:
        tokens, names = self._tokens, self._schema.names
        if tokens.words[place.start : place.stop] == (
            ["*"] if action == "INSERT" else ["SET", "*"]
        ):
            if kind == _TARGET_ONLY:
                raise InvalidArgument(
                    "WHEN NOT MATCHED BY SOURCE has no source row for UPDATE SET *"
                )
            return {it: f"{quoted(self._source)}.{quoted(it)}" for it in names}
        if "*" in (tokens.word(place.start), tokens.word(place.start + 1)):
            raise InvalidArgument("the * in MERGE sets all columns, and takes nothing after it")
        if action != "INSERT":
            return (
                _assignments(tokens, place, self._schema, self._alias) if action == "UPDATE" else {}
            )
        if tokens.word(at := place.start) == "(":
            names, at = _column_list(tokens, at, self._schema, self._alias), tokens.partner[at] + 1
        if tokens.word(at) != "VALUES":
            raise InvalidArgument("in MERGE, write INSERT * or INSERT (COLUMNS) VALUES (...)")
        items = _values(tokens, range(at + 1, place.stop), len(names))
        return {name: _expression(tokens, it) for name, it in zip(names, items, strict=True)}


def _select(clauses: Sequence[_Clause], alias: str, schema: pa.Schema, rows: str) -> str:
    """Returns a SELECT whose one CASE chooses a clause, and builds the new row as a struct."""

    def fields(clause: _Clause) -> Iterator[str]:
        yield f"{quoted(ACTION)}: '{clause.action}'"
        for number, field in enumerate(schema):
            old = f"{quoted(alias)}.{quoted(field.name)}" if clause.action == "UPDATE" else "NULL"
            value = clause.values.get(field.name, old)
            yield f"c{number}: CAST({value} AS {sql_type(field.type)})"

    cases = (f"WHEN {it.condition} THEN {{{', '.join(fields(it))}}}" for it in clauses)
    file, row = (_NO_POSITION,) * 2 if clauses[0].action == "INSERT" else map(quoted, (FILE, ROW))
    position = f"{file} AS {quoted(FILE)}, {row} AS {quoted(ROW)}"
    return f'SELECT {position}, CASE {" ".join(cases)} END AS "#new" FROM {rows}'


def _unpacked(selects: Sequence[str]) -> str:
    return f'SELECT {quoted(FILE)}, {quoted(ROW)}, "#new".* FROM ({" UNION ALL ".join(selects)})'


def _first(tokens: Tokens, place: range, word: str) -> int:
    """Returns the first position of a word outside brackets, or else the end of `place`."""
    positions = tokens.outermost(place.start, place.stop)
    return next((at for at in positions if tokens.words[at] == word), place.stop)


def _expression(tokens: Tokens, place: range) -> str:
    if any(
        it in _NOT_IN_VALUES for it in map(tokens.word, tokens.outermost(place.start, place.stop))
    ):
        raise Unsupported(
            "a change takes no RETURNING or LIMIT, and no WHERE after an action of MERGE"
        )
    is_default = tokens.words[place.start : place.stop] == ["DEFAULT"]
    return "NULL" if is_default else f"({tokens.text(place.start, place.stop)})"


def _values(tokens: Tokens, row: range, count: int) -> list[range]:
    is_row = tokens.word(row.start) == "(" and tokens.partner[row.start] == row.stop - 1
    items = tokens.items(row.start + 1, row.stop - 1) if is_row else []
    if len(items) != count or not all(items):
        raise InvalidArgument(f"INSERT needs VALUES (...) with {count} values in a row")
    return items


def _assignments(tokens: Tokens, place: range, schema: pa.Schema, alias: str) -> dict[str, str]:
    items = tokens.items(place.start + 1, place.stop)
    signs = [_first(tokens, it, "=") for it in items]
    pairs = list(zip(items, signs, strict=True))
    if tokens.word(place.start) != "SET" or any(
        not it.start < at < it.stop - 1 for it, at in pairs
    ):
        raise InvalidArgument("write UPDATE ... SET COLUMN_NAME = VALUE, ...")
    names = _columns(tokens, [range(it.start, at) for it, at in pairs], schema, alias)
    values = (_expression(tokens, range(at + 1, it.stop)) for it, at in pairs)
    return dict(zip(names, values, strict=True))


def _column_list(tokens: Tokens, at: int, schema: pa.Schema, alias: str) -> list[str]:
    return _columns(tokens, tokens.items(at + 1, tokens.partner[at]), schema, alias)


def _columns(tokens: Tokens, places: Sequence[range], schema: pa.Schema, alias: str) -> list[str]:
    """Returns the columns that a statement sets. The table's alias may stand before each."""
    by_name = {it.lower(): it for it in schema.names} | {it: it for it in schema.names}
    names = []
    for place in places:
        *before, name = [*map(tokens.name, place)] or [""]
        if before not in ([], [alias, "."]):
            raise Unsupported(
                "a statement sets whole columns, one at a time: write COLUMN_NAME = VALUE"
            )
        if name not in by_name:
            raise InvalidArgument(f"the table has no column {name!r}")
        if by_name[name] in names:
            raise InvalidArgument(f"the statement sets the column {name!r} twice")
        names.append(by_name[name])
    return names
