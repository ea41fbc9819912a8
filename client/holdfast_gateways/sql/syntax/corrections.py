"""Edits that keep DataFusion from its known faults. Decision 34 lists those.

Each function returns templates for ranges of tokens. `least` with one argument returns it
unchanged, but hides it from the optimizer.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator

from holdfast_gateways.sql.syntax.casts import TEXT_TYPE, casts_of, operand_start
from holdfast_gateways.sql.syntax.tokens import Tokens

Wrap = tuple[range, str]
Correction = tuple[Wrap, ...]
"""The first range is the expression that it concerns."""
_NARROWING = re.compile(r"(?:\w*INT\w*|DECIMAL|NUMERIC|TIMESTAMP\w* \().*")
_SUBQUERY = ("SELECT", "WITH", "VALUES")


def uuids_as_text(tokens: Tokens) -> Iterator[Correction]:
    """DataFusion cannot cast 16 bytes to text. The edit can be planned only for that type."""
    for cast in casts_of(tokens):
        if TEXT_TYPE.fullmatch(cast.type_name):
            yield ((cast.operand, " uuid_text({})"),)


def kept_casts(tokens: Tokens) -> Iterator[Correction]:
    """The optimizer would turn `CAST(price AS INT) = 1` into `price = 1`."""
    for cast in casts_of(tokens):
        is_constant = len(cast.operand) == 1 and tokens.words[cast.operand[0]] in "'0$"
        if _NARROWING.fullmatch(cast.type_name) and not is_constant:
            yield ((cast.whole, " least({})"),)


def separate_lists(tokens: Tokens) -> Iterator[Correction]:
    """The optimizer would merge two lists of one column, and forget what nulls do to NOT IN."""
    seen: Counter[str] = Counter()
    lists = list(tokens.find(r"[^ ]+(?<! NOT)(?: NOT)? IN \("))
    lists = [
        at for at in lists if tokens.word(tokens.words.index("(", at + 1) + 1) not in _SUBQUERY
    ]
    counts = Counter(tokens.name(at) for at in lists)
    for at in lists:
        if tokens.words[at + 1] == "NOT" and counts[name := tokens.name(at)] > 1:
            seen[name] += 1
            template = f" {'least(' * seen[name]}{{}}{')' * seen[name]}"
            yield ((range(operand_start(tokens, at), at + 1), template),)


def checked_sums(tokens: Tokens) -> Iterator[Correction]:
    """A sum of integers would wrap around. As decimals they cannot, and the cast back fails."""
    for at in reversed(list(tokens.find(r"SUM \( [^ )]+"))):
        close = end = tokens.partner[at + 1]
        for clause in ("FILTER", "OVER"):
            if tokens.word(end + 1) == clause:
                end = tokens.partner.get(end + 2, end + 2)
        first = at + 2 + (tokens.words[at + 2] in ("ALL", "DISTINCT"))
        orders = (it for it in tokens.outermost(first, close) if tokens.words[it] == "ORDER")
        yield (
            (range(at, end + 1), f"cast_to_type({{}}, {tokens.text(at, end + 1)})"),
            (range(first, next(orders, close)), " ({}) + CAST(0 AS DECIMAL(1, 0))"),
        )
