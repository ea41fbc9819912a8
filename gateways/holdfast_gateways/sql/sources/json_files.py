"""Reads JSON objects, one after another or in arrays. A field with mixed types is text.

Python's parser defines what a file means, and words the errors. If each line is one object, it
parses only the lines that could change a type, and Arrow's reader moves the rows.
"""

from __future__ import annotations

import io
import json
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import reduce
from itertools import chain, islice
from typing import Any, cast

import pyarrow as pa
import pyarrow.json

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.sources.digits import Digits
from holdfast_gateways.sql.sources.json_lines import lines_in, news_among
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.source import FileTable, batches_of, remembered
from holdfast_gateways.sql.sources.text import NULLS, IrregularError, blocks_of, lines_of, malformed

Shape = Any
"""An inferred type: None (only nulls), a key of `_TYPES`, Digits, or a list or dict of shapes."""
_TYPES = {
    "boolean": pa.bool_(),
    "integer": pa.int64(),
    "long": pa.int64(),  # Too large to be exact as a double.
    "text": pa.string(),
    "marker": pa.string(),  # One of `NULLS`, which is null if other values have a type.
}
_INTEGER_DIGITS = Digits(whole=len(str(2**53)))
_INFERRED_ROWS = 64
_PIECE_CHARACTERS = 1 << 20
_OBJECT_CHARACTERS_MAX = 1 << 28
_TOKEN_CHARACTERS_MAX = len("-Infinity")
_NOT_SPACE = re.compile(r"\S")


class _Number(str):
    """A number with a fraction or an exponent, as it was written."""

    __slots__ = ()


def json_table(files: Sequence[OpenFile], options: Mapping[str, str]) -> FileTable:
    """Returns the rows of the files. A field that a row lacks is null."""
    inferred = {file: remembered(_infer, file, options) for file in files}
    shape = reduce(_merged, (each for each, _ in inferred.values()))
    if not shape:
        raise InvalidArgument(f"{files[0].url} has no fields, so its columns are not known")

    def batches(file: OpenFile, columns: Sequence[str]) -> Iterator[pa.RecordBatch]:
        wanted = {name: shape[name] for name in columns}
        schema, fit, (_, is_lines) = pa.schema(_type_of(wanted)), _fitter(wanted), inferred[file]
        try:
            if not is_lines:
                yield from batches_of(schema, map(fit, _Parser(file, options)))
            for block in blocks_of(file, options) if is_lines else ():
                rows = map(fit, _rows_in(io.BytesIO(block)))
                yield from _read_by_arrow(block, schema) or batches_of(schema, rows)
        except UnicodeError:
            raise InvalidArgument(f"{file.url} has a text with half a surrogate pair") from None

    return FileTable(pa.schema(_type_of(shape)), batches)


def _read_by_arrow(block: bytes, schema: pa.Schema) -> list[pa.RecordBatch]:
    """Returns no batch if Arrow refuses a value, as it does a number in a field of text."""
    if "decimal" in str(schema.types):  # Arrow does not check that a decimal's digits fit.
        return []
    try:
        table = pyarrow.json.read_json(
            pa.BufferReader(block),
            pyarrow.json.ReadOptions(use_threads=False, block_size=len(block) + 1),
            pyarrow.json.ParseOptions(explicit_schema=schema, unexpected_field_behavior="ignore"),
        )
        table.validate(full=True)
    except pa.ArrowInvalid:
        return []
    return list(table.to_batches())


def _rows_in(lines: Iterable[bytes]) -> Iterator[dict[str, Any]]:
    for line in filter(bytes.strip, lines):
        try:
            row = _DECODER.decode(line.decode())
        except (ValueError, RecursionError):
            raise IrregularError from None
        if not isinstance(row, dict):
            raise IrregularError
        yield row


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(fields := dict(pairs)) < len(pairs):
        names = [name for name, _ in pairs]
        twice = next(
            name for name, kept in zip(names, [*fields, None], strict=False) if name != kept
        )
        raise ValueError(f"an object has the same key twice: {twice!r}")
    return fields


_DECODER = json.JSONDecoder(object_pairs_hook=_object, parse_float=_Number, parse_constant=_Number)


class _Parser:
    """Yields a file's objects. It holds about one in memory, however the lines are broken."""

    def __init__(self, file: OpenFile, options: Mapping[str, str]) -> None:
        self._file, self._pieces = file, lines_of(file, options, _PIECE_CHARACTERS)
        self._text, self._position, self._first_line = "", 0, 1

    def __iter__(self) -> Iterator[dict[str, Any]]:
        while self._peek():
            if not self._take("["):
                yield self._row()
            elif not self._take("]"):
                yield self._row()
                while self._take(","):
                    yield self._row()
                if not self._take("]"):
                    raise self._error("a comma or the end of the array is missing")

    def _error(self, problem: str) -> InvalidArgument:
        return malformed(self._file, self._line(self._position), problem)

    def _line(self, position: int) -> int:
        text = self._text[:position]
        return self._first_line + text.count("\n") + text.count("\r") - text.count("\r\n")

    def _extend(self) -> bool:
        """Reads until the unparsed text has doubled, so that a long object is rarely reparsed."""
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
        if (start := self._peek()) != "{":
            found = f"what begins with {start!r}" if start else "the end of the file"
            raise self._error(f"a row is expected, and {found} is not an object")
        while True:
            try:
                row, self._position = _DECODER.raw_decode(self._text, self._position)
            except json.JSONDecodeError as error:
                is_near_end = len(self._text) - error.pos <= _TOKEN_CHARACTERS_MAX
                is_cut = is_near_end or error.msg.startswith("Unterminated")
                if is_cut and len(self._text) - self._position > _OBJECT_CHARACTERS_MAX:
                    raise self._error("the object is larger than 256 MiB") from None
                if not (is_cut and self._extend()):
                    offset = error.pos - self._position + 1
                    cause = f"{error.msg.removesuffix(' at')} at character {offset} of the object"
                    raise self._error(cause) from None
            except (ValueError, RecursionError) as error:
                raise self._error(str(error)) from None
            else:
                return cast(dict[str, Any], row)


def _infer(file: OpenFile, options: Mapping[str, str]) -> tuple[Shape, bool]:
    """Returns the shape of the rows, and whether each is one line."""
    shape, is_lines = None, False
    try:
        with suppress(IrregularError):
            shape, is_lines = reduce(_after_block, blocks_of(file, options), {}), True
        if not is_lines:
            shape = _after_rows({}, iter(_Parser(file, options)))
        pa.schema(_type_of(shape or {"": None}))  # Raises if Arrow refuses the depth or a name.
    except (RecursionError, pa.ArrowInvalid):
        raise InvalidArgument(f"{file.url} has an object that is nested too deeply") from None
    except UnicodeError:
        raise InvalidArgument(f"{file.url} has a key with half a surrogate pair") from None
    return shape, is_lines


def _after_block(shape: Shape, block: bytes) -> Shape:
    lines = lines_in(block)
    # What the first few new lines add to the shape often explains the others.
    for count in (_INFERRED_ROWS, _INFERRED_ROWS**2, len(lines)):
        lines = news_among(lines, shape)
        shape, lines = _after_rows(shape, _rows_in(lines[:count].to_pylist())), lines[count:]
    return shape


def _after_rows(shape: Shape, rows: Iterator[dict[str, Any]]) -> Shape:
    while some := list(islice(rows, _INFERRED_ROWS)):
        shape = _merged(shape, _shape_of(some))
    return shape


def _shape_of(values: Iterable[Any]) -> Shape:
    filled = [value for value in values if value is not None]
    kinds = set(map(type, filled))
    if kinds == {dict}:
        fields = defaultdict(list)
        for name, value in chain.from_iterable(map(dict.items, filled)):
            fields[name].append(value)
        return {name: _shape_of(each) for name, each in fields.items()}
    if kinds == {list}:
        return [_shape_of(chain.from_iterable(filled))]
    if kinds == {_Number}:
        return Digits.of(filled)
    if kinds == {str}:
        return "marker" if all(it in NULLS for it in filled) else "text"
    if len(kinds) > 1:
        shapes = (_shape_of(it for it in filled if type(it) is kind) for kind in kinds)
        return reduce(_merged, shapes)
    if kinds == {int} and -(2**63) <= min(filled) <= max(filled) < 2**63:
        return "integer" if max(map(abs, filled)) <= 2**53 else "long"
    return "boolean" if kinds == {bool} else "text" if kinds else None


def _merged(one: Shape, other: Shape) -> Shape:
    if one == other or other is None:
        return one
    if one is None:
        return other
    if isinstance(one, dict) and isinstance(other, dict):
        return one | {name: _merged(one.get(name), each) for name, each in other.items()}
    if isinstance(one, list) and isinstance(other, list):
        return [_merged(one[0], other[0])]
    if "marker" in (one, other):
        typed = other if one == "marker" else one
        return "text" if isinstance(typed, dict | list) else typed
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
        return lambda value: None if value is None or value in NULLS else number(value)
    return lambda value: None if isinstance(value, str) else value


def _written(value: Any) -> str:
    """Returns JSON text in which each number has the digits that it had in the file."""
    if isinstance(value, dict):
        pairs = (f"{_written(name)}: {_written(each)}" for name, each in value.items())
        return "{" + ", ".join(pairs) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_written, value)) + "]"
    return value if isinstance(value, _Number) else json.dumps(value, ensure_ascii=False)
