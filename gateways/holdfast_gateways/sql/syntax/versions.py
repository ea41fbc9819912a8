"""Time travel: `FOR TIMESTAMP AS OF` and `FOR VERSION AS OF`, which DuckDB's parser lacks."""

from __future__ import annotations

import re
from typing import NamedTuple

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.syntax.tokens import NAME, STRING, Edits, Tokens, quoted

MARK = "@#"
"""Separates a table's name from the index of its `Version`. No real table name contains "#"."""
_UNIT = re.compile("(YEAR|MONTH|WEEK|DAY|HOUR|MINUTE|SECOND|MILLISECOND)S?")


class Version(NamedTuple):
    """The expression after AS OF that selects a snapshot, by time or by version."""

    is_time: bool
    expression: str


def without_versions(tokens: Tokens) -> tuple[str, tuple[Version, ...]]:
    """Takes `FOR TIMESTAMP AS OF` and `FOR VERSION AS OF` out of a query.

    Returns the query, in which each table's name is marked with the number of its version.
    """
    edits: Edits = {}
    versions: list[Version] = []
    for at in tokens.find("(?:TIMESTAMP|SYSTEM_TIME|VERSION|SYSTEM_VERSION) AS OF"):
        table = at - 1 - (tokens.word(at - 1) == "FOR")
        end = expression_end(tokens, at + 3)
        if not re.fullmatch(NAME, tokens.word(table)) or end > len(tokens):
            raise InvalidArgument("write TABLE_NAME FOR TIMESTAMP AS OF '2026-01-31 12:00:00'")
        name = tokens.name(table)
        edits |= dict.fromkeys(range(table, end), "")
        edits[table] = quoted(f"{name}{MARK}{len(versions)}")
        versions.append(Version("TIME" in tokens.words[at], tokens.text(at + 3, end)))
    return tokens.edited(edits), tuple(versions)


def expression_end(tokens: Tokens, at: int) -> int:
    """Returns the position after constants and calls that are joined by `+`, `-` or `::`."""
    while True:
        is_interval = tokens.word(at) == "INTERVAL"
        if is_interval or (tokens.word(at).isidentifier() and tokens.word(at + 1) in (STRING, "(")):
            at += 1
        at = tokens.partner.get(at, at) + 1 if tokens.word(at) == "(" else at + 1
        at += is_interval and bool(_UNIT.fullmatch(tokens.word(at)))
        if tokens.word(at) not in ("+", "-", "::"):
            return at
        at += 1
