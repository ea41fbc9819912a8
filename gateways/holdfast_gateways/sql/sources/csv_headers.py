"""Judges whether the first row of a CSV file could be data, so that no row is silently lost."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from holdfast_gateways.sql.sources.csv_types import MARKERS, Evidence

_NO_NAME = re.compile(r"[-+\d.,:/ ]*")
_VALUE = re.compile(r"\S+@\S+\.|\w+://|\W?\d")
_INDEXES = (["0"], ["0", "1"], ["1", "2"])
"""How the column without a name begins, in which pandas and R number their rows."""
_TRAITS = [*map(re.compile, (r"^[A-Z]", r"[a-z]", r"\d", r"\s", r"[@/]", r"_"))]
_USUAL_NAME = re.compile(
    r"(\w+ ?)?name|\w+ (id|code|type)|(col|column|field)_?\d+|(\w+_)?(id|key|value|code|type|kind"
    r"|category|class|label|tag|title|text|description|comment|note|status|city|country|state"
    r"|region|address|e-?mail|user|author|url|path|file|word|language|question|answer|prompt"
    r"|response|input|output|source|target|product|item|group|role|date)s?",
    re.IGNORECASE,
)


class Column(NamedTuple):
    """What is known of the cells below one cell of the first row."""

    name: str
    evidence: Evidence
    sample: list[str]
    has_name: bool
    """Whether a cell equals `name`."""


def suspect_name(columns: Sequence[Column]) -> tuple[str, bool] | None:
    """Returns None if the first row is a header. Otherwise it returns a cell that could be a
    value, and whether only its looks suggest that."""
    typed = [it for it in columns if it.evidence.is_typed]
    if any(it.name not in MARKERS and not _NO_NAME.fullmatch(it.name) for it in typed):
        return None
    for column in columns:
        if column.has_name or (column.name and column.evidence.is_typed):
            return column.name, False
    named = [it for it in columns if it.name]
    if any(_USUAL_NAME.fullmatch(it.name) for it in named):
        return None
    if typed and typed[0].sample[:2] not in _INDEXES:
        return "", True
    if all(len(it.name) == 1 and it.name.islower() for it in named):
        return None
    alike = [it.name for it in named if _is_like_values(it)]
    return next(((it, True) for it in alike if len(alike) == len(named) or _VALUE.match(it)), None)


def _is_like_values(column: Column) -> bool:
    if not column.sample:
        return not (column.name.isidentifier() and column.name.islower())
    return _traits(column.name) in map(_traits, column.sample)


def _traits(text: str) -> list[bool]:
    return [bool(it.search(text)) for it in _TRAITS]
