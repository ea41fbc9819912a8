"""Reads CSV files in the usual dialects. An ambiguity is an error that names the option to set.

Python's strict parser defines what a file means, and words the errors. Arrow's reads the files on
which the two agree.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import reduce
from itertools import chain, dropwhile, filterfalse, islice, repeat
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.sources.csv_blocks import Layout
from holdfast_gateways.sql.sources.csv_headers import Column, suspect_name
from holdfast_gateways.sql.sources.csv_types import Evidence, Kind, converted
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.source import BATCH_ROWS, FileTable, remembered
from holdfast_gateways.sql.sources.text import IrregularError, lines_of, malformed

CSV_OPTIONS = {
    "delimiter": r'tab|[^"\r\n]',
    "quote": 'none|"',
    "escape": r"\\|quoted|all",
    "header": "true|false",
    "skip": r"\d{1,9}",
    "decimal": "[.,]",
    "dates": "day-first|month-first",
    "null": ".*",
    "types": "text",
}
"""A regular expression for the valid values of each option in the URL."""
_DELIMITERS = ",;\t|"
_SAMPLE_LINES = 100
_STATED_DELIMITER = re.compile(r'"?sep=(.)"?\s*')
csv.field_size_limit(1 << 30)
_NUMERIC = re.compile(r"-?\d[\d.:/ -]*")
_TOKEN = re.compile(r'\\(.?)|"', re.DOTALL)
_CONTROLS = {"t": "\\\t", "n": "\\\n", "r": "\\\r", "N": ""}
_CONTROLS |= {"b": "\b", "f": "\f", "v": "\v", "0": "\0"}
"""What the escapes in the dumps of PostgreSQL and MySQL stand for."""


@dataclass(frozen=True, slots=True)
class _Inferred:
    names: list[str]
    """An empty name marks an empty column, which is left out."""
    evidence: list[Evidence]
    delimiter: str
    layout: Layout | None
    """None if the file is not regular."""
    header_doubt: str
    """The error if no other file has the same first row, or else ""."""


def csv_table(files: Sequence[OpenFile], options: Mapping[str, str]) -> FileTable:
    """Returns the rows of files that have the same columns, in any order."""
    for name, pattern in CSV_OPTIONS.items():
        if name in options and not re.fullmatch(pattern, options[name]):
            raise InvalidArgument(f"the option {name} is {options[name]!r}, not {pattern}")
    inferred = {file: remembered(_infer, file, options) for file in files}
    inferred = {file: each for file, each in inferred.items() if each.names}
    if not inferred:
        raise InvalidArgument(f"{files[0].url} is empty, so its columns are not known")
    first = next(iter(inferred))
    doubt = inferred[first].header_doubt
    if doubt and sum({*it.names} == {*inferred[first].names} for it in inferred.values()) == 1:
        raise InvalidArgument(doubt)
    columns = {name: Evidence() for name in inferred[first].names if name}
    for file, each in inferred.items():
        if differing := (set(each.names) - {""}) ^ columns.keys():
            raise InvalidArgument(
                f"only one of {first.url} and {file.url} has the column {min(differing)!r}: "
                "query them separately, or add ?header=false if they have no header"
            )
        for name, evidence in zip(each.names, each.evidence, strict=True):
            if name:
                columns[name] = columns[name].merged(evidence)
    _check_doubts(inferred, columns)
    kinds = {name: evidence.kind for name, evidence in columns.items()}
    _check_decimal_marks(inferred, kinds)

    def batches(file: OpenFile, wanted: Sequence[str]) -> Iterator[pa.RecordBatch]:
        if not (found := inferred.get(file)):
            return
        numbers = [*map(found.names.index, wanted)]
        parts: Iterator[list[pa.Array]]
        if layout := found.layout:
            parts = (layout.cells(block, numbers) for block in layout.blocks(file, options))
        else:
            parts = _Parser(file, options).columns(numbers)
        for cells in parts:
            pairs = zip(wanted, cells, strict=True)
            yield pa.record_batch({name: converted(it, kinds[name], options) for name, it in pairs})

    return FileTable(pa.schema([(name, kind.type) for name, kind in kinds.items()]), batches)


def _check_doubts(inferred: Mapping[OpenFile, _Inferred], columns: Mapping[str, Evidence]) -> None:
    """Raises if a file's column can be read in two ways, unless the other files rule one out. They
    settle an ambiguous decimal mark only if all files have the same delimiter."""
    is_mixed = len({each.delimiter for each in inferred.values()}) > 1
    for file, each in inferred.items():
        for name, evidence in zip(each.names, each.evidence, strict=True):
            if not name or not (evidence.has_values or evidence.marker):
                continue
            merged = columns[name]
            # A column of markers alone is in doubt only because of the other files.
            doubt = (evidence if evidence.has_values else merged).doubt
            if doubt and (merged.doubt or (is_mixed and merged.kind.decimal)):
                raise InvalidArgument(f"{file.url}: in column {name!r}, {doubt}")


def _check_decimal_marks(inferred: Mapping[OpenFile, _Inferred], kinds: Mapping[str, Kind]) -> None:
    """Raises if files with different delimiters also use different decimal marks in a column."""
    if len({each.delimiter for each in inferred.values()}) == 1:
        return
    for file, each in inferred.items():
        for name, evidence in zip(each.names, each.evidence, strict=True):
            mark = kinds[name].decimal if name else ""
            if mark and evidence.kind.decimal not in ("", mark):
                raise InvalidArgument(
                    f"{file.url} and other files have different decimal marks in column {name!r}: "
                    "query them separately"
                )


class _Parser:
    def __init__(self, file: OpenFile, options: Mapping[str, str]) -> None:
        self._file, self._options = file, options
        self._skipped = int(options.get("skip", 0))
        lines: Iterator[str] = islice(lines_of(file, options), self._skipped, None)
        self._dialect: dict[str, Any] = {}
        if options.get("quote") == "none":
            self._dialect["quoting"] = csv.QUOTE_NONE
        if "escape" in options:
            self._dialect["escapechar"] = "\\"
            lines = unescaped(file, lines, options)
        sample = list(islice(lines, _SAMPLE_LINES))
        stated = options.get("delimiter", "").replace("tab", "\t")
        if sample and (found := _STATED_DELIMITER.fullmatch(sample[0])):
            stated, sample, self._skipped = stated or found[1], sample[1:], self._skipped + 1
        self.delimiter = stated or self._sniff(sample)
        start = next((line for line in sample if line.strip()), "")
        is_spaced = 0 < start.count(self.delimiter) == start.count(f"{self.delimiter} ")
        self._record: list[str] = []
        self._reader = csv.reader(
            self._recorded(chain(sample, lines)),
            delimiter=self.delimiter,
            skipinitialspace=is_spaced,
            strict=True,
            **self._dialect,
        )
        is_stated = "quote" in options or "escape" in options
        self._quotes = None if is_stated else QuoteCheck(file, self.delimiter)
        self._rows = self._parsed_rows()
        self._read_header(is_named := options.get("header") != "false")
        self.layout = None
        is_usual = self.delimiter.isascii() and not is_spaced and "escape" not in options
        if is_usual and self.header and (is_named or start == sample[0]):
            skipped = self.header_line if is_named else self._skipped
            self.layout = Layout(self.delimiter, not self._dialect, len(self.header), skipped)

    def _read_header(self, is_named: bool) -> None:
        self.header: list[str] = []
        blank_count = 0
        for row in self._rows:
            if "".join(row).strip() or (not is_named and (len(row) > 1 or row == [""])):
                self.header = row
                break
            blank_count += 1
        self.header_line = self._skipped + self._reader.line_num
        if not is_named and self.header:
            self._rows = chain(repeat([], blank_count), [self.header], self._rows)
            self.header = [f"column{number + 1}" for number in range(len(self.header))]

    def _sniff(self, sample: list[str]) -> str:
        """Returns the delimiter that splits the first row, and best fits the following ones."""
        fits, splits_body = {}, False
        for delimiter in _DELIMITERS:
            filled = (line for line in dropwhile(str.isspace, sample) if line.strip(" \r\n"))
            rows = csv.reader(filled, delimiter=delimiter, skipinitialspace=True, **self._dialect)
            first, *others = [len(row) for row in rows] or [1]
            if first > 1:
                fits[delimiter] = others.count(first)
            splits_body |= 2 * sum(width > 1 for width in others) > len(others)
        best = [each for each in fits if fits[each] == max(fits.values())]
        if len(best) > 1:
            problem = f"both {best[0]!r} and {best[1]!r} could separate the columns: add"
        elif not best and splits_body:
            problem = "the first row has one column, and others have more: add ?skip=LINES or"
        else:
            return best[0] if best else "\t" if ".tsv" in self._file.path.lower()[-9:] else ","
        raise malformed(self._file, self._skipped + 1, f"{problem} ?delimiter= to the URL")

    def _recorded(self, lines: Iterator[str]) -> Iterator[str]:
        for line in lines:
            self._record.append(line)
            yield line

    def _parsed_rows(self) -> Iterator[list[str]]:
        line = self._skipped + 1
        try:
            for row in self._reader:
                if self._quotes and '"' in self._record[0]:
                    self._quotes.add(line, self._record, row)
                line += len(self._record)
                self._record.clear()
                yield row
        except csv.Error as error:
            problem = (
                f"a quote is misplaced or not closed ({error}); add ?quote=none to the URL if "
                "quotes are ordinary text, or ?escape=\\ if backslashes escape them"
            )
            raise malformed(self._file, line, problem) from None
        if self._quotes:
            self._quotes.finish()

    def _checked(self, row: list[str]) -> list[str]:
        width = len(self.header)
        if not row and width == 1:
            return [""]  # This is how pyarrow and DuckDB write a null in a single column.
        if len(row) < width and not "".join(self.header[len(row) :]).strip():
            return row + [""] * (width - len(row))
        if len(row) == width and row != self.header:
            return row
        problem = (
            "the header is repeated; if the first row is no header, add ?header=false to the URL"
            if len(row) == width
            else f"the row has {len(row)} fields separated by {self.delimiter!r}, and the first "
            f"row has {width}; if the file begins with a title, add ?skip=LINES to the URL"
        )
        if len(row) != width and self._quotes and self._quotes.has_quotes:
            problem += ", and if its quotes are ordinary text, ?quote=none"
        raise malformed(self._file, self._skipped + self._reader.line_num, problem)

    def columns(self, numbers: Sequence[int]) -> Iterator[list[pa.Array]]:
        """Yields the cells of some rows at a time, by column."""
        filled = filterfalse(self._is_blank_line, self._rows)
        while rows := list(islice(map(self._checked, filled), BATCH_ROWS)):
            cells = list(zip(*rows, strict=True))
            yield [pa.array(cells[number], pa.string()) for number in numbers]

    def regular_columns(self, layout: Layout) -> Iterator[list[pa.Array]]:
        """Yields what `columns` would. Raises if that could differ, but without the right line."""
        for block in layout.blocks(self._file, self._options):
            cells = layout.cells(block, range(layout.width))
            for row in layout.doubtful_rows(block, len(cells[0])):
                lines = [line.decode() for line in row.splitlines(keepends=True)]
                if self._quotes:
                    self._quotes.add(-1, lines, next(csv.reader(lines, delimiter=self.delimiter)))
            matches = map(pc.equal, cells, self.header)
            if (first := next(matches)).true_count and reduce(pc.and_, matches, first).true_count:
                raise IrregularError
            yield cells
        if self._quotes:
            self._quotes.finish()

    def _is_blank_line(self, row: list[str]) -> bool:
        """Returns whether to skip a row as blank. A full row of empty cells is kept, as nulls."""
        return max(len(row), 1) != len(self.header) and not "".join(row).strip()


def _infer(file: OpenFile, options: Mapping[str, str]) -> _Inferred:
    parser, columns = _Parser(file, options), None
    if layout := parser.layout:
        with suppress(IrregularError, InvalidArgument):
            columns = _surveyed(parser, parser.regular_columns(layout), options)
    if columns is None:
        parser, layout = _Parser(file, options), None
        columns = _surveyed(parser, parser.columns(range(len(parser.header))), options)
    names = [it.name for it in columns]

    def is_value(name: str) -> bool:
        evidence = Evidence().after(pa.array([name]), parser.delimiter, options)
        return evidence.is_typed or name == options.get("null")

    def question(value: str) -> InvalidArgument:
        problem = f"{value!r} could be a name or a value: add ?header=true or ?header=false"
        return malformed(file, parser.header_line, problem)

    for number, (name, evidence, *_) in enumerate(columns):
        problem = ""
        if not name and (evidence.has_values or evidence.marker):
            if number or "" in names[1:]:
                problem = f"column {number + 1} has no name: add ?skip=LINES or ?header=false"
            names[0] = "column1"  # pandas and R write their index without a name.
        elif name and name in names[:number]:
            problem = f"two columns are named {name!r}: rename one, or add ?header=false&skip=1"
        elif name and "header" not in options and is_value(name):
            raise question(name)
        if problem:
            raise malformed(file, parser.header_line, problem)
    suspect = None if "header" in options else suspect_name(columns)
    if suspect and not suspect[1]:
        raise question(suspect[0])
    doubt = question(suspect[0]).message if suspect else ""
    return _Inferred(names, [it.evidence for it in columns], parser.delimiter, layout, doubt)


def _surveyed(
    parser: _Parser, parts: Iterator[list[pa.Array]], options: Mapping[str, str]
) -> list[Column]:
    columns = [Column(name.strip(), Evidence(), [], False) for name in parser.header]
    for part in parts:
        columns = [
            Column(
                name,
                evidence.after(cells, parser.delimiter, options),
                sample or [it.strip() for it in cells[:_SAMPLE_LINES].to_pylist() if it.strip()],
                has_name or bool(name and pc.equal(cells, name).true_count),
            )
            for (name, evidence, sample, has_name), cells in zip(columns, part, strict=True)
        ]
    return columns


class QuoteCheck:
    """Detects a file that also parses without quoting, but then gives other rows or values."""

    def __init__(self, file: OpenFile, delimiter: str) -> None:
        self._file, self._delimiter = file, delimiter
        self.has_quotes = False
        self._is_quoted = False
        """Whether a row has shown that the file's writer quotes cells."""
        self._merged_line = self._enclosed_line = self._bare_line = 0

    def add(self, line: int, lines: Sequence[str], row: Sequence[str]) -> None:
        """Takes note of a row that has quotes, and was parsed from `lines`."""
        self.has_quotes = True
        if self._is_quoted and len(lines) == 1:
            return
        split = [each.rstrip("\r\n").split(self._delimiter) for each in lines]
        if any(len(cells) != len(row) for cells in split) or self._is_prose(split):
            self._is_quoted = True
        elif len(lines) > 1:
            if any(all(map(_NUMERIC.fullmatch, column)) for column in zip(*split, strict=True)):
                raise self._error(line, "a quote joins lines that look like rows")
            self._merged_line = self._merged_line or line
        else:
            for written, cell in zip(split[0], row, strict=True):
                if written.lstrip().startswith('"'):
                    self._enclosed_line = self._enclosed_line or line
                    self._is_quoted |= line == 1 or '"' in cell
                elif '"' in written:
                    self._bare_line = line

    def _is_prose(self, split: Sequence[Sequence[str]]) -> bool:
        """Returns whether a multi-line cell's later lines use the delimiter as punctuation."""
        first, *others = ([it.startswith(" ") for it in cells[1:]] for cells in split)
        return self._delimiter != "\t" and bool(others) and not any(first) and all(map(all, others))

    def finish(self) -> None:
        """Raises InvalidArgument if the quotes are still ambiguous at the end of the file."""
        if self._merged_line and (self._bare_line or not self._is_quoted):
            raise self._error(self._merged_line, "a quote joins lines that look like rows")
        if self._delimiter == "\t" and self._enclosed_line and self._bare_line:
            raise self._error(
                self._enclosed_line,
                f"a cell is in quotes, but line {self._bare_line} has quotes as ordinary text",
            )

    def _error(self, line: int, problem: str) -> InvalidArgument:
        advice = 'add ?quote=none to the URL if quotes are text, or ?quote=" if they enclose cells'
        return malformed(self._file, line, f"{problem}: {advice}")


def unescaped(file: OpenFile, lines: Iterator[str], options: Mapping[str, str]) -> Iterator[str]:
    """Rewrites lines for Python's parser, which would drop the backslash of `C:\\data`.

    A backslash outside quotes can be ambiguous: Spark writes it as it is, while Python's `csv`
    doubles it. The option `escape` says which applies.
    """
    has_quoting, where = options.get("quote") != "none", options["escape"]
    is_inside, number = False, int(options.get("skip", 0))

    def rewritten(token: re.Match[str]) -> str:
        nonlocal is_inside
        if (escaped := token[1]) is None:
            is_inside = has_quoting and not is_inside
            return token[0]
        if not has_quoting:
            return _CONTROLS.get(escaped, token[0])
        if escaped == '"' or (is_inside and escaped == "\\"):
            return token[0]
        is_special = escaped and escaped in "\\,;|\t\r\n"
        if is_special and where == "all":
            return token[0]
        if is_special and not is_inside and where != "quoted":
            raise malformed(
                file,
                number,
                "a backslash outside quotes could be text or an escape: use ?escape=quoted for "
                "Spark's files, or ?escape=all for those of Python and pandas",
            )
        return token[0].replace("\\", "\\\\")

    for line in lines:
        number += 1
        yield _TOKEN.sub(rewritten, line)
