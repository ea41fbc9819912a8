"""Judges whether the first row of a CSV file could be data, so that no row is silently lost."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from holdfast_gateways.sql.sources.csv_types import MARKERS, Evidence

_NO_NAME = re.compile(r"[-+\d.,:/ ]*")
_VALUE = re.compile(r"\S+@\S+\.\S+|\w+://\S+|[-+\d.,:/ ]+")
_TRAITS = [*map(re.compile, (r"^[A-Z]", r"[a-z]", r"\d", r"\s", r"[@/]", r"_"))]
_USUAL_NAME = re.compile(
    r"[a-z]|(\w+[ _])?((user|file|first|last|sur)?name|id|key|value|code|type|kind|category|class"
    r"|label|tag|title|text|description|comment|note|status|city|country|state|region|address"
    r"|e-?mail|user|author|url|path|file|word|language|question|answer|prompt|response|input"
    r"|output|source|target|product|item|group|role|date|col(umn)?|field)s?[ _]?\d?",
    re.IGNORECASE,
)


class Column(NamedTuple):
    """What is known of the cells below one cell of the first row."""

    name: str
    evidence: Evidence
    sample: Sequence[str]
    has_name: bool
    """Whether a cell equals `name`."""


def value_among_names(columns: Sequence[Column], is_shared: bool) -> str | None:
    """Returns a cell of the first row that seems to be a value, or None if the row is a header.

    Args:
        columns: The file's columns.
        is_shared: Whether other files begin with the same names.
    """
    typed = [it for it in columns if it.evidence.is_typed]
    if any(it.name not in MARKERS and not _NO_NAME.fullmatch(it.name) for it in typed):
        return None
    filled = [it for it in columns if it.name and it.sample]
    for column in columns:
        # pandas and R number their rows in a column without a name.
        is_index = not column.name and [*column.sample[:2]] in (["0"], ["0", "1"], ["1", "2"])
        if column.has_name or (column.evidence.is_typed and column.name):
            return column.name
        if column.evidence.is_typed and not is_index and not _has_usual_name(filled):
            return column.name
    if is_shared or _has_usual_name(filled):
        return None
    alike = [it.name for it in filled if _traits(it.name) in map(_traits, it.sample)]
    return next((it for it in alike if len(alike) == len(filled) or _VALUE.fullmatch(it)), None)


def _has_usual_name(columns: Sequence[Column]) -> bool:
    return any(_USUAL_NAME.fullmatch(it.name) for it in columns)


def _traits(text: str) -> list[bool]:
    return [bool(it.search(text)) for it in _TRAITS]
