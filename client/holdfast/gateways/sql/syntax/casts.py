"""Rewrites the casts that DataFusion lacks or ignores: UUID, VARCHAR(n), and distant times."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import NamedTuple

from holdfast.gateways.sql.syntax.tokens import NAME, STRING, Edits, Tokens

TO_UUID = "arrow_cast(decode(replace({}, '-', ''), 'hex'), 'FixedSizeBinary(16)')"
_UUID_TEXT = r"regexp_replace(encode({}, 'hex'), '(.{8})(.{4})(.{4})(.{4})', '\1-\2-\3-\4-')"
_TEXT_TYPE = re.compile(r"(?:TEXT|STRING|VARCHAR|CHAR)( \( 0 \))?")
_TIME = re.compile(r"(\d{4})-\d\d-\d\d(?:[ T][-+:.\dZ ]+)?")
_NANOSECOND_YEARS = range(1678, 2262)
_KEYWORDS_BEFORE_BRACKETS = frozenset(
    "AND BETWEEN BY CASE DISTINCT ELSE HAVING ILIKE LIKE NOT ON OR SELECT THEN WHEN WHERE".split()  # noqa: SIM905
)


class _Cast(NamedTuple):
    operand: range
    kind: range
    syntax: tuple[int, ...]
    """Its other tokens."""


def is_distant(text: str | None) -> bool:
    """Returns whether a text is a time that nanoseconds, DataFusion's default, cannot hold."""
    found = _TIME.fullmatch(text or "")
    return found is not None and int(found[1]) not in _NANOSECOND_YEARS


def with_working_casts(tokens: Tokens, uuid_columns: Collection[str] = ()) -> str:
    """Returns the rewritten statement."""
    edits: Edits = {}
    # An inner cast comes first, so that the text of the outer one encloses it.
    for cast in sorted(_casts(tokens), key=lambda it: len(it.operand)):
        first, last = cast.operand[0], cast.operand[-1]
        kind = " ".join(tokens.words[at] for at in cast.kind)
        template = TO_UUID if kind == "UUID" else "{}"
        if text := _TEXT_TYPE.fullmatch(kind):
            is_column = all(tokens.words[at] == "." for at in cast.operand[1::2])
            if is_column and tokens.name(last) in uuid_columns:
                template = _UUID_TEXT
            elif text[1]:
                template = f"left(CAST({{}} AS TEXT), {tokens.texts[cast.kind[2]]})"
        if template != "{}":
            edits |= dict.fromkeys((*cast.kind, *cast.syntax), "")
            tokens.wrap(edits, first, last, f" {template} ")
        elif kind.startswith("TIMESTAMP") and "(" not in kind and is_distant(tokens.string(last)):
            edits[cast.kind[0]] = f"{tokens.texts[cast.kind[0]]}(6)"
    return tokens.edited(edits)


def _casts(tokens: Tokens) -> Iterator[_Cast]:
    for at in tokens.find(r"CAST \("):
        end = tokens.partner[at + 1]
        marks = [it for it in tokens.outermost(at + 3, end - 1) if tokens.words[it] == "AS"]
        for mark in marks[-1:]:
            yield _Cast(range(at + 2, mark), range(mark + 1, end), (at, at + 1, mark, end))
    for at in tokens.find(f"(?:UUID|TIMESTAMP|TIMESTAMPTZ) {STRING}"):
        yield _Cast(range(at + 1, at + 2), range(at, at + 1), ())
    for at in tokens.find(r"[^ ]+ :: \w+"):
        start = _operand_start(tokens, at)
        end = tokens.partner[at + 3] if tokens.word(at + 3) == "(" else at + 2
        if tokens.word(end + 1) != "[" and tokens.words[start] != "END":
            yield _Cast(range(start, at + 1), range(at + 2, end + 1), (at + 1,))


def _operand_start(tokens: Tokens, last: int) -> int:
    """Returns where the name, constant, call or earlier cast begins that ends at `last`."""
    at = last
    while True:
        if tokens.words[at] in (")", "]"):
            at = tokens.partner[at]
            before = tokens.word(at - 1)
            if before not in _KEYWORDS_BEFORE_BRACKETS and re.fullmatch(rf"{NAME}|[])]", before):
                at -= 1
                continue
        if at < 2 or tokens.words[at - 1] not in (".", "::"):
            return at
        at -= 2
