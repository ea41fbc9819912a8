"""Rewrites a query where its plan shows that DataFusion would fail or give a wrong result."""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import date
from decimal import Decimal

import pyarrow as pa
from datafusion import DataFrame

from holdfast_gateways.sql.syntax import clauses, corrections, numbers
from holdfast_gateways.sql.syntax.casts import TO_UUID, casts_of, is_distant, is_time
from holdfast_gateways.sql.syntax.corrections import Correction
from holdfast_gateways.sql.syntax.tokens import NUMBER, PARAMETER, STRING, Edits, Tokens, tokens_of
from holdfast_gateways.sql.worker import plans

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
_ATTEMPTS_MAX = 200
_HAS_UUID = re.compile(re.escape(_UUID))
_HAS_FRACTIONS = re.compile("Decimal|Timestamp")


class Rewriter:
    """Plans one query with one row of parameters.

    Args:
        plan: Plans a text.
        values: The parameters. There are none while a statement is only being prepared.
        is_insert: Whether the result's columns are those of a table.
    """

    def __init__(self, plan: Plan, values: Values, is_insert: bool) -> None:
        self._plan, self._values, self._is_insert = plan, values, is_insert
        self._sql = ""
        self._frame: DataFrame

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
        self._sql, self._frame, names = sql, frame, frame.schema().names
        if "EXISTS" in tokens_of(sql).words and "outer_ref(" in self._described():
            clauses.refuse_miscounted_exists(tokens_of(sql))
        kinds = {f"${number}": _kind(it.type) for number, it in self._values.items()}
        # Exact numbers change the types of columns, on which other numbers then depend.
        for _ in range(2):
            self._adopt(self._exact_numbers(tokens_of(sql), kinds))
        self._correct(corrections.uuids_as_text, _HAS_UUID)
        self._correct(corrections.kept_casts, _HAS_FRACTIONS)
        self._correct(corrections.separate_lists)
        self._correct(corrections.checked_sums, _INTEGER_SUM)
        if (sql := _null_in(tokens_of(self._sql), self._frame)) != self._sql:
            self._sql, self._frame = sql, self._plan(sql, self._values)
        return self._sql, self._frame, names

    def _adopt(self, sql: str) -> bool:
        """Goes on with another text, unless that cannot be planned."""
        if sql != self._sql:
            try:
                frame = self._plan(sql, self._values)
                if self._values or not any(tokens_of(sql).find(re.escape(PARAMETER))):
                    frame.optimized_logical_plan()  # Only this checks all types.
            except Exception:
                return False
            self._sql, self._frame = sql, frame
        return True

    def _correct(
        self,
        find: Callable[[Tokens], Iterable[Correction]],
        needed: re.Pattern[str] | None = None,
    ) -> None:
        """Makes all corrections, or else those that can be planned, if the plan shows a need."""
        tokens = tokens_of(self._sql)
        found = list(find(tokens))
        if not found or (needed and not needed.search(self._described())):
            return

        def attempt(chosen: list[Correction]) -> bool:
            edits: Edits = {}
            wraps = sorted((wrap for it in chosen for wrap in it), key=lambda it: len(it[0]))
            for span, template in wraps:
                tokens.wrap(edits, span[0], span[-1], template)
            return self._adopt(tokens.edited(edits))

        if attempt(found):
            return
        # An expression that is also in GROUP BY must change in both places at once.
        alike: dict[str, list[Correction]] = defaultdict(list)
        for it in found:
            alike[tokens.text(it[0][0].start, it[0][0].stop)].append(it)
        made: list[Correction] = []
        for group in [*alike.values(), *([it] for it in found)][:_ATTEMPTS_MAX]:
            if group[0] not in made and attempt(made + group):
                made += group

    def _described(self) -> str:
        return str(self._frame.logical_plan().display_indent_schema())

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
        places = list(tokens.find(f"[{STRING}{PARAMETER}]"))
        values = {at: tokens.string(at) or self._python_value(tokens, at) for at in places}
        texts = {at: str(it) for at, it in values.items() if isinstance(it, str | date)}
        # One time in nanoseconds would draw all that it meets into that unit.
        has_distant = any(map(is_distant, texts.values()))
        choices: dict[int, tuple[str, str]] = {}
        for at, value in values.items():
            token, text = tokens.texts[at], texts.get(at, "")
            is_typed = tokens.word(at - 1).startswith((")", "DATE", "TIME", "ZONE"))
            if isinstance(value, float) and math.isfinite(value):
                if constant := numbers.decimal_constant(f"{Decimal(repr(value)):f}"):
                    choices[at] = numbers.DECIMAL, constant
            elif _UUID_TEXT.fullmatch(text):
                choices[at] = _UUID, TO_UUID.replace("{}", token)
            elif tokens.words[at] == PARAMETER and self._values and value is None:
                choices[at] = _UUID, "NULL"
            elif has_distant and isinstance(value, str) and is_time(text) and not is_typed:
                choices[at] = _TIME, f"CAST({token} AS TIMESTAMP(6))"
        kinds = self._expected_kinds(tokens, choices)
        edits = {at: sql for at, (kind, sql) in choices.items() if kinds[at] == kind}
        for cast in casts_of(tokens) if has_distant else ():
            if cast.type_name.startswith("TIMESTAMP") and "(" not in cast.type_name:
                edits[cast.kind[0]] = f"{tokens.texts[cast.kind[0]]}(6)"
        return tokens.edited(edits)

    def _python_value(self, tokens: Tokens, at: int) -> object:
        if tokens.words[at] == PARAMETER:
            with suppress(OverflowError, ValueError):
                return self._value(tokens, at).as_py()
        return ""

    def _typed_parameters(self, tokens: Tokens) -> str:
        """DataFusion plans before it binds, but some functions must know their arguments' types."""
        edits: Edits = {}
        for at in tokens.find(re.escape(PARAMETER)):
            value = self._value(tokens, at)
            if pa.types.is_integer(value.type) and value.is_valid:
                edits[at] = f"({value})"
            elif value.type == pa.null():
                edits[at] = "NULL"
            else:
                kind = self._plan("SELECT arrow_typeof($1)", {"1": value}).collect()[0][0][0]
                text = str(kind.as_py()).replace("'", "''")
                edits[at] = f"arrow_cast({tokens.texts[at]}, '{text}')"
        return tokens.edited(edits)

    def _exact_numbers(self, tokens: Tokens, parameter_kinds: Mapping[str, str]) -> str:
        every = [at for at in tokens.find(NUMBER) if numbers.is_read_as_double(tokens, at)]
        if not every:
            return tokens.sql
        columns = _COLUMN.findall(self._described())
        kinds = dict(sorted(columns, key=lambda pair: pair[1] == numbers.DECIMAL))
        stores_decimals = self._is_insert and "decimal" in str(self._frame.schema().types)
        exact = numbers.exact_numbers(tokens, {**kinds, **parameter_kinds}, stores_decimals)
        # For a whole item of VALUES, the column decides and not the neighbors.
        whole = {it + 1 for it in tokens.find("[-(,] 0 [,)]") if stores_decimals} & {*every}
        expected = self._expected_kinds(tokens, whole.union(exact))
        chosen = {at for at in exact if expected[at] != numbers.FLOAT}
        chosen |= {at for at in whole if expected[at] == numbers.DECIMAL}
        constants = {at: numbers.decimal_constant(tokens.texts[at]) for at in chosen}
        return tokens.edited({at: sql for at, sql in constants.items() if sql})


def _kind(kind: pa.DataType) -> str:
    if pa.types.is_decimal(kind):
        return numbers.DECIMAL
    if pa.types.is_floating(kind):
        return numbers.FLOAT
    return _TIME if pa.types.is_timestamp(kind) else _UUID if kind == pa.binary(16) else ""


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
