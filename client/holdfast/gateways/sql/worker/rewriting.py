"""Rewrites a query where its plan shows that DataFusion would fail or give a wrong result."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from decimal import Decimal

import pyarrow as pa
from datafusion import DataFrame

from holdfast.gateways.sql.syntax import numbers
from holdfast.gateways.sql.syntax.casts import TO_UUID, is_distant, with_working_casts
from holdfast.gateways.sql.syntax.tokens import NUMBER, PARAMETER, STRING, Edits, Tokens, tokens_of
from holdfast.gateways.sql.worker import plans

Values = Mapping[str, pa.Scalar]
"""Parameters, by their number."""
Plan = Callable[[str, Values], DataFrame]
_UUID, _TIME = "FixedSizeBinary(16)", "Timestamp"
_KIND = r"(Decimal|Float|FixedSizeBinary\(16\)|Timestamp)"
_COLUMN = re.compile(rf'(?:\[|, |\()"?([^\[\](),:"]+)"?: ?(?:List\()*{_KIND}')
_CAST_PARAMETER = re.compile(rf"CAST\((\$\d+) AS {_KIND}")
_UUID_TEXT = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
_INTEGER_SUM = re.compile(r"(?:\]\] \[|[;:]\w+, )sum\((?:(?!;N|\]\] \[).)*:U?Int64;N")
_NULL_AWARE = re.compile(r"Anti Join: (?:(?! Filter:|, ).)+ = (?:(?! Filter:|, ).)+ null_aware")
_IN_AS_VALUE = re.compile(r"NOT \S+\.mark|IN \(<subquery>\)(?: (?:IS|=|!=) |, )")
_FIRST_PROBE = 20_000
"""The number of a parameter that no statement has."""


class Rewriter:
    """Plans one query with one row of parameters.

    Args:
        plan: Plans a text.
        values: The parameters. There are none while a statement is only being prepared.
        is_insert: Whether the result's columns are those of a table.
    """

    def __init__(self, plan: Plan, values: Values, is_insert: bool) -> None:
        self._plan, self._values, self._is_insert = plan, values, is_insert

    def rewritten(self, sql: str) -> tuple[str, DataFrame, list[str]]:
        """Returns the new text, its plan, and the names that its columns had before."""
        sql = self._typed_constants(tokens_of(sql))
        try:
            frame = self._plan(sql, self._values)
        except Exception:
            if not self._values:
                raise
            sql = self._typed_parameters(tokens_of(sql))
            frame = self._plan(sql, self._values)
        names = frame.schema().names
        # Exact numbers change the types of expressions, on which other numbers then depend.
        steps = (self._exact_numbers, self._exact_numbers, _uuids_as_text, _checked_sums, _null_in)
        for step in steps:
            if (changed := step(tokens_of(sql), frame)) != sql:
                # Durations, for example, cannot be added as decimals.
                with suppress(*[Exception] if step is _checked_sums else []):
                    sql, frame = changed, self._plan(changed, self._values)
        return sql, frame, names

    def _value(self, tokens: Tokens, at: int) -> pa.Scalar:
        return self._values.get(tokens.texts[at][1:].lstrip("0"), pa.scalar(None))

    def _expected_kinds(self, tokens: Tokens, positions: Iterable[int]) -> dict[int, str]:
        """Returns the types that DataFusion would give to parameters in the place of constants."""
        probes = {at: f"${_FIRST_PROBE + at}" for at in positions}
        signs = (at - 1 for at in probes if tokens.word(at - 1) == "-")
        edits = probes | {at: "" for at in signs if tokens.word(at - 1) in ("(", ",", "SELECT")}
        found: dict[str, str] = {}
        with suppress(Exception):  # Not every place takes a parameter.
            if probes:
                plan = self._plan(tokens.edited(edits), {}).logical_plan()
                found = dict(_CAST_PARAMETER.findall(plan.display_indent()))
                found |= {name: _kind(it) for name, it in plans.parameter_types(plan).items()}
        return {at: found.get(name, "") for at, name in probes.items()}

    def _typed_constants(self, tokens: Tokens) -> str:
        """Converts texts that stand for UUIDs or distant times, and doubles bound to decimals."""
        choices: dict[int, tuple[str, str]] = {}
        for at in tokens.find(f"[{STRING}{PARAMETER}]"):
            token, scalar = tokens.texts[at], self._value(tokens, at)
            text = tokens.string(at)
            if tokens.words[at] == PARAMETER and _kind(scalar.type) == numbers.FLOAT:
                number = Decimal(repr(scalar.as_py())) if scalar.is_valid else Decimal("NaN")
                if number.is_finite() and (constant := numbers.decimal_constant(f"{number:f}")):
                    choices[at] = numbers.DECIMAL, constant
            elif tokens.words[at] == PARAMETER and "string" in str(scalar.type):
                text = str(scalar.as_py())
            if _UUID_TEXT.fullmatch(text or ""):
                choices[at] = _UUID, TO_UUID.replace("{}", token)
            elif is_distant(text) and not tokens.word(at - 1).startswith((")", "DATE", "TIME")):
                choices[at] = _TIME, f"CAST({token} AS TIMESTAMP(6))"
        kinds = self._expected_kinds(tokens, choices)
        return tokens.edited({at: sql for at, (kind, sql) in choices.items() if kinds[at] == kind})

    def _typed_parameters(self, tokens: Tokens) -> str:
        """DataFusion plans before it binds, but some functions must know their arguments' types."""
        edits: Edits = {}
        for at in tokens.find(re.escape(PARAMETER)):
            value = self._value(tokens, at)
            if pa.types.is_integer(value.type) and value.is_valid:
                edits[at] = f"({value})"
            else:
                kind = self._plan("SELECT arrow_typeof($1)", {"1": value}).collect()[0][0][0]
                text = str(kind.as_py()).replace("'", "''") if value.is_valid else "Int64"
                edits[at] = f"arrow_cast({tokens.texts[at]}, '{text}')"
        return tokens.edited(edits)

    def _exact_numbers(self, tokens: Tokens, frame: DataFrame) -> str:
        every = [at for at in tokens.find(NUMBER) if numbers.is_read_as_double(tokens, at)]
        if not every:
            return tokens.sql
        kinds = {f"${number}": _kind(it.type) for number, it in self._values.items()}
        kinds |= _column_kinds(frame)
        stores_decimals = self._is_insert and "decimal" in str(frame.schema().types)
        exact = numbers.exact_numbers(tokens, kinds, stores_decimals)
        # In a row of VALUES, the column decides and not the neighbors.
        expected = self._expected_kinds(tokens, every if stores_decimals else exact)
        chosen = {at for at in exact if expected[at] != numbers.FLOAT}
        chosen |= {at for at, kind in expected.items() if kind == numbers.DECIMAL}
        constants = {at: numbers.decimal_constant(tokens.texts[at]) for at in chosen}
        return tokens.edited({at: sql for at, sql in constants.items() if sql})


def _kind(kind: pa.DataType) -> str:
    if pa.types.is_decimal(kind):
        return numbers.DECIMAL
    if pa.types.is_floating(kind):
        return numbers.FLOAT
    return _TIME if pa.types.is_timestamp(kind) else _UUID if kind == pa.binary(16) else ""


def _column_kinds(frame: DataFrame) -> dict[str, str]:
    """Returns the kinds of the columns of all nodes of a plan, also of those in subqueries."""
    found = _COLUMN.findall(frame.logical_plan().display_indent_schema())
    return dict(sorted(found, key=lambda pair: pair[1] == numbers.DECIMAL))


def _uuids_as_text(tokens: Tokens, frame: DataFrame) -> str:
    if not any(tokens.find("(?:AS|::) (?:TEXT|STRING|VARCHAR|CHAR)")):
        return tokens.sql
    return with_working_casts(tokens, [n for n, it in _column_kinds(frame).items() if it == _UUID])


def _checked_sums(tokens: Tokens, frame: DataFrame) -> str:
    """A sum of integers would wrap around. As decimals they cannot, and the cast back fails."""
    calls = list(tokens.find(r"SUM \("))
    if not calls or not _INTEGER_SUM.search(frame.logical_plan().display_indent_schema()):
        return tokens.sql
    edits: Edits = {}
    for at in reversed(calls):
        close = end = tokens.partner[at + 1]
        for clause in ("FILTER", "OVER"):
            if tokens.word(end + 1) == clause:
                end = tokens.partner.get(end + 2, end + 2)
        if "ORDER" not in tokens.words[at:close]:
            first = at + 2 + (tokens.words[at + 2] in ("ALL", "DISTINCT"))
            tokens.wrap(edits, first, close - 1, " ({}) + CAST(0 AS DECIMAL(1, 0))")
            tokens.wrap(edits, at, end, f"cast_to_type({{}}, {tokens.text(at, end + 1)})")
    return tokens.edited(edits)


def _null_in(tokens: Tokens, frame: DataFrame) -> str:
    """Only the simplest plan of NOT IN (subquery) heeds nulls. ALL and ANY always do, slowly."""
    places = list(tokens.find(r"IN(?: \()+ (?:SELECT|WITH|VALUES)"))
    optimized = ""
    with suppress(Exception):  # It may need the parameters' values.
        optimized = frame.optimized_logical_plan().display_indent() if places else ""
    negations = sum(tokens.word(at - 1) == "NOT" for at in places)
    negations = max(negations, optimized.count("null_aware"))
    is_safe = len(_NULL_AWARE.findall(optimized)) >= negations
    if not optimized or (
        is_safe and not _IN_AS_VALUE.search(optimized + frame.logical_plan().display_indent())
    ):
        return tokens.sql
    edits: Edits = {}
    for at in places:
        edits |= {at - 1: "<>", at: "ALL"} if tokens.word(at - 1) == "NOT" else {at: "= ANY"}
    return tokens.edited(edits)
