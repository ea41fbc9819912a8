"""Reads JSON objects, one after another or in arrays. A field with mixed types is text."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal
from functools import reduce
from typing import Any

import pyarrow as pa

from holdfast.errors import InvalidArgument
from holdfast.gateways.sql.sources.digits import Digits
from holdfast.gateways.sql.sources.inferred import remembered
from holdfast.gateways.sql.sources.open_file import OpenFile
from holdfast.gateways.sql.sources.source import batches_of
from holdfast.gateways.sql.sources.text import TextTable, lines_of, malformed

Shape = Any
"""None if only nulls were seen, a key of `_TYPES`, Digits, a list of a shape, or a dict of them."""
_TYPES = {
    "boolean": pa.bool_(),
    "integer": pa.int64(),
    "long": pa.int64(),  # Too large to be exact as a double.
    "text": pa.string(),
}
_INTEGER_DIGITS = Digits(whole=len(str(2**53)))
_PIECE_CHARACTERS = 1 << 20
_OBJECT_CHARACTERS_MAX = 1 << 28
_TOKEN_CHARACTERS_MAX = len("-Infinity")
_NOT_SPACE = re.compile(r"\S")


class _Number(str):
    """A number with a fraction or an exponent, as it was written."""

    __slots__ = ()


def json_table(files: Sequence[OpenFile], options: Mapping[str, str]) -> TextTable:
    """Returns the rows of the files. A field that a row lacks is null."""
    shape = reduce(_merged, (remembered(_infer, file, options) for file in files))
    if not shape:
        raise InvalidArgument(f"{files[0].url} has no fields, so its columns are not known")

    def batches(file: OpenFile, columns: Sequence[str]) -> Iterator[pa.RecordBatch]:
        wanted = {name: shape[name] for name in columns}
        fit = _fitter(wanted)
        try:
            yield from batches_of(pa.schema(_type_of(wanted)), map(fit, _Parser(file, options)))
        except UnicodeError:
            raise InvalidArgument(f"{file.url} has a text with half a surrogate pair") from None

    return TextTable(pa.schema(_type_of(shape)), batches)


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(fields := dict(pairs)) < len(pairs):
        names = [name for name, _ in pairs]
        twice = next(
            name for name, kept in zip(names, [*fields, None], strict=False) if name != kept
        )
        raise ValueError(f"an object has the same key twice: {twice!r}")
    return fields


class _Parser:
    """Holds about one object of a file in memory, however its lines are broken."""

    def __init__(self, file: OpenFile, options: Mapping[str, str]) -> None:
        self._file, self._pieces = file, lines_of(file, options, _PIECE_CHARACTERS)
        self._text, self._position, self._first_line = "", 0, 1
        self._decode = json.JSONDecoder(
            object_pairs_hook=_object, parse_float=_Number, parse_constant=_Number
        ).raw_decode

    def __iter__(self) -> Iterator[dict[str, Any]]:
        while self._peek():
            if not self._take("["):
                yield self._row()
            elif not self._take("]"):
                yield self._row()
                while self._take(","):
                    yield self._row()
                if not self._take("]"):
                    raise self.error("a comma or the end of the array is missing")

    def error(self, problem: str) -> InvalidArgument:
        """Returns the error for the current position."""
        return malformed(self._file, self._line(self._position), problem)

    def _line(self, position: int) -> int:
        text = self._text[:position]
        return self._first_line + text.count("\n") + text.count("\r") - text.count("\r\n")

    def _extend(self) -> bool:
        """Doubles the unparsed text, so that a long object is parsed only a few times."""
        rest = self._text[self._position :]
        pieces, length = [rest], 0
        while length <= len(rest) and (piece := next(self._pieces, "")):
            pieces.append(piece)
            length += len(piece)
        if length:
            self._first_line = self._line(self._position)
            self._text, self._position = "".join(pieces), 0
        return bool(length)

    def _peek(self) -> str:
        while not (found := _NOT_SPACE.search(self._text, self._position)):
            self._position = len(self._text)
            if not self._extend():
                return ""
        self._position = found.start()
        return found[0]

    def _take(self, character: str) -> bool:
        is_next = self._peek() == character
        self._position += is_next
        return is_next

    def _row(self) -> dict[str, Any]:
        if self._peek() != "{":
            raise self.error("the value is not an object, so it cannot be a row")
        while True:
            try:
                row: dict[str, Any]
                row, self._position = self._decode(self._text, self._position)
            except json.JSONDecodeError as error:
                is_near_end = len(self._text) - error.pos <= _TOKEN_CHARACTERS_MAX
                is_cut = is_near_end or error.msg.startswith("Unterminated")
                if is_cut and len(self._text) - self._position > _OBJECT_CHARACTERS_MAX:
                    raise self.error("the object is larger than 256 MiB") from None
                if not (is_cut and self._extend()):
                    offset = error.pos - self._position + 1
                    cause = f"{error.msg.removesuffix(' at')} at character {offset} of the object"
                    raise self.error(cause) from None
            except (ValueError, RecursionError) as error:
                raise self.error(str(error)) from None
            else:
                return row


def _infer(file: OpenFile, options: Mapping[str, str]) -> Shape:
    shape: Shape = {}
    for row in (parser := _Parser(file, options)):
        try:
            shape = _merged(shape, _shape_of(row))
        except RecursionError:
            raise parser.error("the object is nested too deeply") from None
    return shape


def _shape_of(value: Any) -> Shape:
    match value:
        case _Number():
            return Digits.of([value])
        case str():
            return "text"
        case bool():
            return "boolean"
        case int():
            is_long = -(2**63) <= value < 2**63
            return "integer" if abs(value) <= 2**53 else "long" if is_long else "text"
        case [_Number(), *_] if all(isinstance(each, _Number) for each in value):
            return [Digits.of(value)]
        case list():
            return [reduce(_merged, map(_shape_of, value), None)]
        case dict():
            return {name: _shape_of(each) for name, each in value.items()}
    return None


def _merged(one: Shape, other: Shape) -> Shape:
    if one == other or other is None:
        return one
    if one is None:
        return other
    if isinstance(one, dict) and isinstance(other, dict):
        return one | {name: _merged(one.get(name), each) for name, each in other.items()}
    if isinstance(one, list) and isinstance(other, list):
        return [_merged(one[0], other[0])]
    if (one, other) in (("integer", "long"), ("long", "integer")):
        return "long"
    one, other = (_INTEGER_DIGITS if each == "integer" else each for each in (one, other))
    return one.merged(other) if isinstance(one, Digits) and isinstance(other, Digits) else "text"


def _type_of(shape: Shape) -> pa.DataType:
    if isinstance(shape, list):
        return pa.list_(_type_of(shape[0]))
    if isinstance(shape, dict) and shape:
        return pa.struct([(name, _type_of(each)) for name, each in shape.items()])
    return shape.type if isinstance(shape, Digits) else _TYPES[shape or "text"]


def _fitter(shape: Shape) -> Callable[[Any], Any]:
    """Returns a function that prepares a value for the shape's type."""
    kind = _type_of(shape)
    if kind == pa.string():
        return lambda value: value if isinstance(value, str | None) else _written(value)
    if isinstance(shape, dict):
        fields = [(name, _fitter(each)) for name, each in shape.items()]
        return lambda value: value and {name: fit(value.get(name)) for name, fit in fields}
    if isinstance(shape, list):
        item = _fitter(shape[0])
        return lambda value: value and list(map(item, value))
    if isinstance(shape, Digits):
        number = float if kind == pa.float64() else Decimal
        return lambda value: None if value is None else number(value)
    return lambda value: value


def _written(value: Any) -> str:
    """Returns JSON text in which each number has the digits that it had in the file."""
    if isinstance(value, dict):
        pairs = (f"{_written(name)}: {_written(each)}" for name, each in value.items())
        return "{" + ", ".join(pairs) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_written, value)) + "]"
    return value if isinstance(value, _Number) else json.dumps(value, ensure_ascii=False)
