"""Finds the lines of JSON that could change an inferred shape, so that only those are parsed."""

from __future__ import annotations

import json
import re
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from holdfast_gateways.sql.sources.digits import DOUBLE_DIGITS, Digits, is_shortest
from holdfast_gateways.sql.sources.text import NULLS

_INTEGER = r"-?(?:0|[1-9]\d{0,%d})"
_PATTERNS = {
    "boolean": "true|false",
    "marker": "|".join(re.escape(json.dumps(it)) for it in NULLS),
    "integer": _INTEGER % (DOUBLE_DIGITS - 1),
    "long": _INTEGER % 17 + r"|-?[1-8]\d{18}",
    "text": r'"(?:[^"\\\x00-\x1f]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*"',
}
_PATTERN_CHARACTERS_MAX = 50_000
_SCALE_MAX = 40


def lines_in(block: bytes) -> pa.Array:
    """Returns the lines of a block that ends with a line feed."""
    ends = np.flatnonzero(np.frombuffer(block, np.uint8) == ord("\n")) + 1
    return _slices(block, np.append(0, ends))


def news_among(lines: pa.Array, shape: Any) -> pa.Array:
    """Returns all lines except valid objects that fit `shape` without widening it."""
    if not shape or not len(lines) or len(pattern := _pattern(shape)) > _PATTERN_CHARACTERS_MAX:
        return lines
    matches = pc.match_substring_regex(lines, rf"^ *{pattern}[ \r]*\n$")
    is_new = ~matches.to_numpy(zero_copy_only=False)
    if r"\.\d" in pattern:
        is_new[_lines_with_excess_digits(lines)] = True
    return lines.filter(is_new)


def _pattern(shape: Any) -> str:
    """Returns a regular expression for values. Keys must be in order, so none can occur twice."""
    if isinstance(shape, dict):
        fields = [f" ?{_key(name)} ?: ?(?:null|{_pattern(it)}) ?" for name, it in shape.items()]
        return r"\{" + "".join(fields[:1] + [f"(?:,{it})?" for it in fields[1:]]) + r"\}"
    if isinstance(shape, list):
        item = f" ?(?:null|{_pattern(shape[0])}) ?"
        # Each level of lists doubles the length, so a pattern that is already too long is kept.
        return rf"\[(?:{item}(?:,{item})*)?\]" if len(item) <= _PATTERN_CHARACTERS_MAX else item
    if isinstance(shape, Digits):
        whole, scale = min(shape.whole, DOUBLE_DIGITS), min(shape.scale, _SCALE_MAX)
        return (_INTEGER % (whole - 1) if whole else "-?0") + rf"(?:\.\d{{1,{scale}}})?" * bool(
            scale
        )
    return _PATTERNS.get(shape, "null")


def _key(name: str) -> str:
    """Returns a pattern for the bytes of a key, which Arrow's RE2 sees as Latin-1."""
    forms = {json.dumps(name, ensure_ascii=it).encode() for it in (True, False)}
    escaped = (re.sub(rb"\W", lambda it: rb"\x%02x" % it[0][0], form).decode() for form in forms)
    return f"(?:{'|'.join(escaped)})"


def _lines_with_excess_digits(lines: pa.Array) -> Any:
    """Returns the numbers of the lines that may have a fraction that a double would round."""
    ends = np.cumsum(pc.binary_length(lines).to_numpy())
    text = pa.concat_arrays([lines]).buffers()[2]
    data = np.frombuffer(text, np.uint8, ends[-1])
    is_numeric = (data - np.uint8(ord(".")) <= ord("9") - ord(".")) & (data != ord("/"))
    runs = np.flatnonzero(np.diff(is_numeric, prepend=False)).reshape(-1, 2)
    runs = runs[runs[:, 1] - runs[:, 0] > DOUBLE_DIGITS]
    if not len(runs):
        return []
    texts = _slices(text, runs.ravel())[::2]
    is_fraction = pc.equal(pc.count_substring(texts, "."), 1).to_numpy(zero_copy_only=False)
    starts = runs[is_fraction, 0][~is_shortest(texts.filter(is_fraction).cast(pa.string()))]
    return np.searchsorted(ends, starts, "right")


def _slices(data: Any, offsets: Any) -> pa.Array:
    buffers = [None, pa.py_buffer(offsets.astype(np.int32)), pa.py_buffer(data)]
    return pa.Array.from_buffers(pa.binary(), len(offsets) - 1, buffers)
