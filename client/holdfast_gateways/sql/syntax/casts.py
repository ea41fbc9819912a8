"""Finds casts, and rewrites those that DataFusion lacks or ignores."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from holdfast_gateways.sql.syntax.tokens import NAME, STRING, Edits, Tokens

TO_UUID = "arrow_cast(decode(replace(CAST({} AS TEXT), '-', ''), 'hex'), 'FixedSizeBinary(16)')"
TEXT_TYPE = re.compile(r"(?:TEXT|STRING|VARCHAR|CHAR)( \( 0 \))?")
_TIME = re.compile(r"(\d{4})-\d\d-\d\d(?:[ T][-+:.\dZ ]+)?")
_NANOSECOND_YEARS = range(1678, 2262)
_TYPES_OF_STRINGS = ("DATE", "INTERVAL", "TIME", "TIMESTAMP", "TIMESTAMPTZ", "UUID")
_KEYWORDS_BEFORE_BRACKETS = frozenset(
    "AND BETWEEN BY CASE DISTINCT ELSE HAVING ILIKE LIKE NOT ON OR SELECT THEN WHEN WHERE".split()  # noqa: SIM905
)


class Cast(NamedTuple):
    """A cast in any of its three forms, as the positions of its tokens."""

    whole: range
    operand: range
    kind: range
    type_name: str
    """The words of `kind`."""


def is_distant(text: str | None) -> bool:
    """Returns whether a text is a time that nanoseconds, DataFusion's default, cannot hold."""
    found = _TIME.fullmatch(text or "")
    return found is not None and int(found[1]) not in _NANOSECOND_YEARS


def is_time(text: str | None) -> bool:
    """Returns whether a text is a date, with or without a time."""
    return bool(_TIME.fullmatch(text or ""))


def with_working_casts(tokens: Tokens) -> str:
    """Returns the statement with its casts to UUID and to VARCHAR(n) rewritten."""
    edits: Edits = {}
    for cast in casts_of(tokens):
        if cast.type_name == "UUID" and tokens.words[cast.whole.start] != "TRY_CAST":
            edits |= {at: "" for at in cast.whole if at not in cast.operand}
            tokens.wrap(edits, cast.operand[0], cast.operand[-1], f" {TO_UUID} ")
        elif (text := TEXT_TYPE.fullmatch(cast.type_name)) and text[1]:
            length = tokens.texts[cast.kind[2]]
            tokens.wrap(edits, cast.whole[0], cast.whole[-1], f" left({{}}, {length})")
    return tokens.edited(edits)


def casts_of(tokens: Tokens) -> list[Cast]:
    """Returns the casts. An inner one comes first, so that an outer one's edits enclose its own."""
    found = [
        Cast(whole, operand, kind, " ".join(tokens.words[kind.start : kind.stop]))
        for whole, operand, kind in _ranges(tokens)
    ]
    return sorted(found, key=lambda it: len(it.whole))


def _ranges(tokens: Tokens) -> Iterator[tuple[range, range, range]]:
    for at in tokens.find(r"(?:TRY_)?CAST \("):
        end = tokens.partner[at + 1]
        marks = [it for it in tokens.outermost(at + 3, end - 1) if tokens.words[it] == "AS"]
        for mark in marks[-1:]:
            yield range(at, end + 1), range(at + 2, mark), range(mark + 1, end)
    for at in tokens.find(f"(?:UUID|TIMESTAMP|TIMESTAMPTZ)(?: WITH\\w* TIME ZONE)? {STRING}"):
        last = tokens.words.index(STRING, at)
        yield range(at, last + 1), range(last, last + 1), range(at, last)
    for at in tokens.find(r"[^ ]+ :: \w+"):
        start = operand_start(tokens, at)
        end = tokens.partner[at + 3] if tokens.word(at + 3) == "(" else at + 2
        if tokens.word(end + 1) != "[" and tokens.words[start] != "END":
            yield range(start, end + 1), range(start, at + 1), range(at + 2, end + 1)


def operand_start(tokens: Tokens, last: int) -> int:
    """Returns where the name, constant, call or earlier cast begins that ends at `last`."""
    at = last
    while True:
        if tokens.words[at] in (")", "]"):
            at = tokens.partner[at]
            before = tokens.word(at - 1)
            if before not in _KEYWORDS_BEFORE_BRACKETS and re.fullmatch(rf"{NAME}|[])]", before):
                at -= 1
                continue
        if tokens.words[at] in ("FILTER", "OVER") and tokens.word(at - 1) == ")":
            at -= 1
        elif at >= 2 and tokens.words[at - 1] in (".", "::", "OVER"):
            at -= 2
        else:
            return at - (tokens.words[at] == STRING and tokens.word(at - 1) in _TYPES_OF_STRINGS)
