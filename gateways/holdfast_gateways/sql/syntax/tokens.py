"""Splits a statement into tokens, so that it can be searched and edited outside its strings."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import accumulate, count

from holdfast.errors import InvalidArgument

STRING, QUOTED, NUMBER, PARAMETER = "'", '"', "0", "$"
NAME = r'(?:"|\w\S*)'
"""A pattern for `Tokens.find` that matches any name or keyword."""

_TOKEN = re.compile(
    r"(?P<comment>--[^\r\n]*|/\*.*?(?:\*/|\Z))"
    r"|(?P<string>e'(?:[^'\\]|\\.|'')*+'|[nx]?'(?:[^']|'')*+'"
    r"|\$(?P<tag>[a-z_]\w*|)\$.*?(?:\$(?P=tag)\$|\Z))"
    r"""|(?P<quoted>"(?:[^"]|"")*+"|`[^`]*+`)|(?P<parameter>\?|\$\d+)"""
    r"|(?P<number>(?:\d++\.?+\d*+|\.\d++)(?:e[+-]?\d++)?(?!\w))|\w[\w$]*+|::|\S",
    re.IGNORECASE | re.DOTALL,
)
_KINDS = {"string": STRING, "quoted": QUOTED, "number": NUMBER, "parameter": PARAMETER}
_CLOSING = {"(": ")", "[": "]", "{": "}"}
Edits = dict[int, str]
"""New texts, by the position of the token that each replaces."""


class Tokens:
    """The tokens of a text, without its comments. Raises InvalidArgument for unpaired brackets."""

    def __init__(self, sql: str) -> None:
        self.sql = sql
        found, last_end = list(_TOKEN.finditer(sql)), sql.rfind("*/")
        if any(it[0][:2] == "/*" and "/*" in it[0][2:] and it.end() <= last_end for it in found):
            raise InvalidArgument("a comment has /* in it, so it could end in two places: use --")
        found = [it for it in found if it.lastgroup != "comment"]
        self._spans = [it.span() for it in found]
        self.texts = [it[0] for it in found]
        self.words = [_KINDS.get(it.lastgroup or "") or it[0].upper() for it in found]
        """Keywords, names and operators in upper case, and the kind of every other token."""
        self._outline = " " + "".join(f"{word} " for word in self.words)
        self._starts = list(accumulate((len(word) + 1 for word in self.words), initial=0))
        self.partner: dict[int, int] = {}
        """The position of each bracket's counterpart."""
        opened: list[int] = []
        for at, word in enumerate(self.words):
            if word in _CLOSING:
                opened.append(at)
            elif word in (")", "]", "}"):
                if not opened or _CLOSING[self.words[start := opened.pop()]] != word:
                    raise InvalidArgument(f"the statement has a {word} that closes nothing")
                self.partner[start], self.partner[at] = at, start
        if opened:
            raise InvalidArgument(f"the statement has a {self.words[opened[-1]]} that stays open")

    def __len__(self) -> int:
        return len(self.words)

    def word(self, at: int) -> str:
        """Returns the word at a position, or "" if the position is out of range."""
        return self.words[at] if 0 <= at < len(self.words) else ""

    def name(self, at: int) -> str:
        text = self.texts[at]
        return text[1:-1].replace('""', '"') if self.words[at] == QUOTED else text.lower()

    def string(self, at: int) -> str | None:
        """Returns the value of a token if it is a string in plain quotes."""
        is_plain = self.word(at) == STRING and self.texts[at].startswith("'")
        return self.texts[at][1:-1].replace("''", "'") if is_plain else None

    def find(self, pattern: str) -> Iterator[int]:
        """Yields each position at which the words, joined by spaces, match a regular expression."""
        for found in re.finditer(f" (?=(?:{pattern}) )", self._outline):
            yield bisect_right(self._starts, found.start()) - 1

    def outermost(self, start: int, end: int) -> Iterator[int]:
        """Yields the positions in a range, skipping everything inside brackets."""
        while start < end:
            yield start
            start = max(start, self.partner.get(start, start)) + 1

    def items(self, start: int, end: int) -> list[range]:
        commas = [at for at in self.outermost(start, end) if self.words[at] == ","]
        return [range(a + 1, b) for a, b in zip([start - 1, *commas], [*commas, end], strict=True)]

    def text(self, start: int, end: int, edits: Mapping[int, str] | None = None) -> str:
        """Returns the text of a range of tokens. Comments become spaces."""
        return "".join(self.pieces(start, end, edits or {}))

    def pieces(self, start: int, end: int, edits: Mapping[int, str]) -> Iterator[str]:
        """Yields the text of each token in a range, with the space before it."""
        for at in range(start, end):
            gap = self.sql[self._spans[at - 1][1] : self._spans[at][0]] if at > start else ""
            yield (re.sub(r"\S", " ", gap) if gap.strip() else gap) + edits.get(at, self.texts[at])

    def edited(self, edits: Mapping[int, str]) -> str:
        return self.text(0, len(self), edits) if edits else self.sql


tokens_of = lru_cache(4)(Tokens)


def names_in(sql: str, names: Iterable[str]) -> set[str]:
    """Returns those of the names that occur in a statement, in any case."""
    tokens = tokens_of(sql)
    found = {tokens.name(at).lower() for at in range(len(tokens))}
    return {it for it in names if it.lower() in found}


def quoted(name: str) -> str:
    """Returns a name as a SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def distinct_names(names: Sequence[str]) -> list[str]:
    """Returns the names that columns have in SQL. DuckDB ignores case, so of two names that differ
    only in it, the later gets a number. So does an empty name."""
    taken, seen, found = {it.lower() for it in names}, {""}, []
    for name in names:
        numbered = (f"{name}_{it}" for it in count(1) if f"{name}_{it}".lower() not in taken)
        found.append(next(numbered) if name.lower() in seen else name)
        taken.add(found[-1].lower())
        seen.add(name.lower())
    return found


def literal(text: str) -> str:
    """Returns a text as a SQL string."""
    return "'" + text.replace("'", "''") + "'"
