"""Infers the type of a CSV column from all its cells. It is text unless another type loses nothing.

For example, 007, +4930123 and integers that a double would round all stay text, and fractions with
more digits than a double holds become decimals.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from holdfast_gateways.sql.sources.digits import Digits, representatives
from holdfast_gateways.sql.sources.text import NULLS


class Kind(NamedTuple):
    """One way to write the values of a type."""

    type: pa.DataType
    pattern: str
    decimal: str = ""
    """The decimal mark. The other one of "." and "," separates thousands."""
    iso: str = ""
    """Rearranges the groups of `pattern` into an ISO date."""


_MINUS = "\u2212"
_SPACES = "\u00a0\u202f"
"""The no-break spaces that spreadsheets put between thousands."""


def _number(decimal: str, thousands: str) -> Kind:
    # Allow more than two thousands separators only with a fraction, or an IP address would match.
    grouped, fraction = rf"[1-9]\d{{0,2}}([{thousands}{_SPACES}]\d{{3}})", rf"[{decimal}]\d+"
    whole = rf"0|[1-9]\d{{0,14}}|{grouped}{{1,2}}"
    digits = rf"{whole}|({whole}|{grouped}{{3,4}}|[1-9]\d+)?{fraction}"
    return Kind(
        pa.float64(),
        rf"[-{_MINUS}]?(({digits})([eE][+-]?\d{{1,3}})?|[iI]nf(inity)?)|NaN|nan",
        decimal,
    )


_TIME = r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d(\.\d{1,6})?)?"
_POINT, _COMMA = _number(".", ","), _number(",", ".")
_DAY_FIRST = Kind(pa.date32(), r"(\d\d?)/(\d\d?)/(\d{4})", iso=r"\3-\2-\1")
_MONTH_FIRST = _DAY_FIRST._replace(iso=r"\3-\1-\2")
_EXCLUDED = {".": _COMMA, ",": _POINT, "day-first": _MONTH_FIRST, "month-first": _DAY_FIRST}
"""The kind that each value of the options `decimal` and `dates` rules out."""
_TEXT = Kind(pa.string(), "")
_INTEGER = Kind(pa.int64(), rf"0|[-{_MINUS}]?[1-9]\d{{0,18}}")
_LIST = r"^\d+(,(0|[1-9]\d*))?$"
"""Matches a number with a decimal comma that could also be a list of ids."""
_NO_DIGITS = Digits()
_FEW_CELLS, _SAMPLE_CELLS = 16, 2048
_SIGNS = ("-", "--", "\u2013", "\u2014", "?", ".", "..", "missing", "unknown", "#DIV/0!", "#VALUE!")
"""What may stand for null among typed values, but may also mean something, such as zero."""
MARKERS = (*NULLS, *_SIGNS)
_KINDS = (
    _INTEGER,
    _POINT,
    _COMMA,
    Kind(pa.bool_(), "(?i:true|false)"),
    Kind(pa.date32(), r"\d{4}-\d\d-\d\d"),
    Kind(pa.date32(), r"(\d{4})/(\d\d?)/(\d\d?)", iso=r"\1-\2-\3"),
    Kind(pa.date32(), r"(\d\d)\.(\d\d)\.(\d{4})", iso=r"\3-\2-\1"),
    _DAY_FIRST,
    _MONTH_FIRST,
    Kind(pa.timestamp("us"), rf"{_TIME}|\d{{4}}-\d\d-\d\d"),
    Kind(pa.timestamp("us", "UTC"), rf"{_TIME}(Z|[+-]\d\d(:?\d\d)?)"),
)


@dataclass(frozen=True, slots=True)
class Evidence:
    """The types that fit the cells of a column seen so far, and any ambiguities among them."""

    kinds: tuple[Kind, ...] = _KINDS
    has_values: bool = False
    ambiguous: str = ""
    """A number such as 1,234, whose value depends on the decimal mark."""
    listed: str = ""
    """A cell such as 1,2 that could be a list, unless the delimiter suggests decimal commas."""
    is_list: bool = True
    """Whether all cells could be lists of ids."""
    point_digits: Digits = _NO_DIGITS
    comma_digits: Digits = _NO_DIGITS
    """The digits that the numbers need, when read with a decimal point and with a decimal comma."""
    marker: str = ""
    """One of the `MARKERS` among the cells, which count as no values. Signs take precedence."""

    def after(self, cells: pa.Array, delimiter: str, options: Mapping[str, str]) -> Evidence:
        """Returns the evidence of the earlier cells and these."""
        if not self.kinds:
            return self
        if not self.has_values and len(cells) > _SAMPLE_CELLS:
            # The first cells rule out most kinds, which makes the others cheap.
            first = self.after(cells[:_FEW_CELLS], delimiter, options)
            if first.has_values:
                return first.after(cells, delimiter, options)
        if self.has_values and self.kinds[0] in (_INTEGER, _POINT):
            cells = representatives(cells, has_fractions=_COMMA not in self.kinds)
        elif 2 * len(cells[:_SAMPLE_CELLS].unique()) < min(len(cells), _SAMPLE_CELLS):
            cells = cells.unique()
        values, marker = _trimmed(cells, options).drop_null(), ""
        if (kept := _nulled(values, MARKERS)).null_count:
            marker = _chosen(*values.filter(kept.is_null()).unique().to_pylist())
            values = kept.drop_null()
        found = self._of(values, delimiter, options) if len(values) else Evidence()
        return self.merged(replace(found, marker=marker))

    def _of(self, values: pa.Array, delimiter: str, options: Mapping[str, str]) -> Evidence:
        excluded = [_EXCLUDED.get(options.get(name, "")) for name in ("decimal", "dates")]
        allowed = [kind for kind in self.kinds if kind not in excluded and "types" not in options]
        kinds = tuple(kind for kind in allowed if _fits(values, kind))
        ambiguous = listed = ""
        if _POINT in kinds and _COMMA in kinds:
            # In a comma-separated file, 1.234 is not ambiguous: the point is its decimal mark.
            ambiguous = _first_with(values, "," if delimiter == "," else "[.,]")
        is_list = _COMMA in kinds and pc.all(pc.match_substring_regex(values, _LIST)).as_py()
        if is_list and delimiter != ";" and "decimal" not in options:
            listed = _first_with(values, ",")
        point, comma = (_digits(values, kind, kinds) for kind in (_POINT, _COMMA))
        return Evidence(kinds, True, ambiguous, listed, is_list, point, comma)

    @property
    def is_typed(self) -> bool:
        return self.has_values and bool(self.kinds)

    def merged(self, other: Evidence) -> Evidence:
        return Evidence(
            tuple(kind for kind in self.kinds if kind in other.kinds),
            self.has_values or other.has_values,
            self.ambiguous or other.ambiguous,
            self.listed or other.listed,
            self.is_list and other.is_list,
            self.point_digits.merged(other.point_digits),
            self.comma_digits.merged(other.comma_digits),
            _chosen(self.marker, other.marker),
        )

    @property
    def doubt(self) -> str:
        """The error message if the column can still be read in two ways, or else ""."""
        if self.ambiguous and _POINT in self.kinds and _COMMA in self.kinds:
            return (
                f"{self.ambiguous} could have a decimal mark or a thousands separator: add "
                "?decimal=. or ?decimal=, to the URL, or ?types=text if it is a list"
            )
        if self.listed and self.is_list:
            return (
                f"{self.listed} could be a number or a list: add ?decimal=, to the URL for "
                "numbers, or ?decimal=. for text"
            )
        if self.has_values and _DAY_FIRST in self.kinds and _MONTH_FIRST in self.kinds:
            return (
                "the dates could begin with the day or the month: add ?dates=day-first or "
                "?dates=month-first to the URL"
            )
        if self.marker in _SIGNS and self.kind != _TEXT:
            return (
                f"{self.marker!r} could stand for a missing value: add ?null={self.marker} to the "
                "URL if it does, or ?types=text"
            )
        return ""

    @property
    def kind(self) -> Kind:
        kind = self.kinds[0] if self.is_typed else _TEXT
        if not kind.decimal:
            return kind
        exact = (self.point_digits if kind == _POINT else self.comma_digits).type
        return _TEXT if exact == pa.string() else kind._replace(type=exact)


def _chosen(*markers: str) -> str:
    return max(markers, key=lambda it: (it in _SIGNS, it))


def _first_with(values: pa.Array, pattern: str) -> str:
    found = values.filter(pc.match_substring_regex(values, pattern))
    return str(found[0]) if len(found) else ""


def _digits(values: pa.Array, kind: Kind, possible: Sequence[Kind]) -> Digits:
    if kind not in possible:
        return _NO_DIGITS
    if _INTEGER in possible:
        return Digits(whole=pc.max(pc.utf8_length(pc.utf8_ltrim(values, f"-0{_MINUS}"))).as_py())
    return Digits.of(representatives(_normalized(values, kind)).to_pylist())


def _fits(values: pa.Array, kind: Kind) -> bool:
    # Arrow is faster for each value, but compiles the pattern in each call.
    first, rest = values[:_FEW_CELLS].to_pylist(), values[_FEW_CELLS:]
    if not all(re.fullmatch(kind.pattern, it, re.ASCII) for it in first):
        return False
    if len(rest) and pc.match_substring_regex(rest, f"^(?:{kind.pattern})$").false_count:
        return False
    try:
        if not kind.decimal:
            _normalized(values, kind).cast(kind.type)
    except pa.ArrowInvalid:  # For example, February 30 matches the pattern but is no date.
        return False
    return True


def _trimmed(cells: pa.Array, options: Mapping[str, str]) -> pa.Array:
    return _nulled(pc.utf8_trim_whitespace(cells), ("", options.get("null", "")))


def _nulled(values: pa.Array, texts: Sequence[str]) -> pa.Array:
    shortest = pc.min(pc.binary_length(values)).as_py() or 0
    if not (texts := [it for it in texts if len(it.encode()) >= shortest]):
        return values
    is_null = pc.is_in(values, pa.array(texts, pa.string()))
    return pc.if_else(is_null, None, values) if is_null.true_count else values


def _written(values: pa.Array) -> bytes:
    """Returns the bytes of all values, and possibly others."""
    return bytes(values.buffers()[2] or b"")


def _normalized(values: pa.Array, kind: Kind) -> pa.Array:
    if kind.iso:
        distinct = values.dictionary_encode()
        dates = pc.replace_substring_regex(distinct.dictionary, kind.pattern, kind.iso)
        return pc.replace_substring_regex(dates, r"-(\d)\b", r"-0\1").take(distinct.indices)
    if kind.decimal or kind == _INTEGER:
        written = _written(values)
        marks = {".": "", ",": "."} if kind.decimal == "," else {",": ""}
        for old, new in (marks | {_MINUS: "-"} | dict.fromkeys(_SPACES, "")).items():
            if old.encode()[0] in written:
                values = pc.replace_substring(values, old, new)
    return values


def converted(cells: pa.Array, kind: Kind, options: Mapping[str, str]) -> pa.Array:
    """Returns the values of cells. Text keeps its spaces, and other blank cells are null."""
    if kind in (_INTEGER, _POINT) and "null" not in options:
        is_bare = not _written(cells).translate(None, b"0123456789.-e")
        if is_bare and pc.min(pc.binary_length(cells)).as_py():
            return cells.cast(kind.type)
    values = _trimmed(cells, options)
    if kind == _TEXT:
        if not values.null_count:
            return cells
        return pc.if_else(pc.and_not(values.is_null(), pc.utf8_is_space(cells)), None, cells)
    values = _normalized(_nulled(values, NULLS), kind)
    if pa.types.is_decimal(kind.type) and b"e" in _written(values).lower():
        return pa.array([text and Decimal(text) for text in values.to_pylist()], kind.type)
    return values.cast(kind.type)
