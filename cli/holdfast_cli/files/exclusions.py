"""The patterns of `--exclude`, which have the meaning that rsync gives them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from holdfast.errors import InvalidArgument
from holdfast_cli.files.store import Item, OnError, Store

_TOKEN = re.compile(r"\*+|\\.|\[[!^]?+\]?+(?:\[:\w+:\]|\\.|[^]\\])*+\]|.", re.DOTALL)
_MEMBER = re.compile(r"\[:(\w+):\]|\\?(.)(?:-\\?(.))?", re.DOTALL)
_NAMED_CLASSES = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "blank": r" \t",
    "cntrl": r"\x00-\x1f\x7f",
    "digit": "0-9",
    "graph": "!-~",
    "lower": "a-z",
    "print": " -~",
    "punct": r"!-/:-@\[-`{-~",
    "space": r" \t-\r",
    "upper": "A-Z",
    "xdigit": "0-9A-Fa-f",
}


@dataclass(frozen=True, slots=True)
class Exclusions:
    """Decides which entries of a tree a command skips."""

    patterns: tuple[re.Pattern[str], ...] = ()
    top: str = ""
    """The name of the copied tree and "/", or empty. It is put before each path for matching."""

    @classmethod
    def parse(cls, patterns: Iterable[str]) -> Exclusions:
        """Compiles rsync-style patterns. Raises InvalidArgument for a malformed one."""
        return cls(tuple(map(_compiled, patterns)))

    def below(self, name: str) -> Exclusions:
        """Returns a copy that matches each path as if it were in a directory called `name`."""
        return replace(self, top=name and f"{name}/")

    def matches(self, path: str) -> bool:
        """Returns whether an entry is excluded. The path of a directory ends with "/"."""
        return any(pattern.search(self.top + path) for pattern in self.patterns)

    def walk(self, store: Store, on_error: OnError) -> Iterator[Item]:
        """Yields the entries of a store that are not excluded, in the order of the paths."""
        return (item for item in store.walk(on_error, self.matches) if not self.matches(item.path))


def _compiled(pattern: str) -> re.Pattern[str]:
    body, end = pattern.removeprefix("/"), "/?"
    if body.endswith("/***"):  # "dir/***" equals "dir/", which excludes the content too.
        body = body.removesuffix("***")
    if body.endswith("/"):
        body, end = body.removesuffix("/"), "/"
    if not body:
        raise InvalidArgument(f"--exclude {pattern!r} names no file or directory")
    start = "^" if pattern.startswith("/") else "(?:^|/)"
    if pattern.startswith("**/"):
        body = body.removeprefix("**/")  # "**/name" also matches at the top level.
    has_wildcard = any(character in pattern for character in "*?[")
    try:
        middle = (
            "".join(map(_translated, _TOKEN.findall(body))) if has_wildcard else re.escape(body)
        )
        return re.compile(rf"{start}{middle}(?<!/){end}\Z", re.DOTALL)
    except re.error as error:
        raise InvalidArgument(f"--exclude {pattern!r} is not a pattern: {error.msg}") from None


def _translated(token: str) -> str:
    """Returns the regular expression for a wildcard, a class or a character. Raises re.error."""
    if token.startswith("*"):
        return "[^/]*" if token == "*" else ".*"
    if token == "?":
        return "[^/]"
    if token == "[":
        raise re.error("a '[' is not closed; write '\\[' for the character")
    if not token.startswith("["):
        return re.escape(token[-1])
    is_negated = token[1] in "!^"
    members = ""
    for name, first, last in _MEMBER.findall(token[1 + is_negated : -1]):
        if name and name not in _NAMED_CLASSES:
            raise re.error(f"there is no class [:{name}:]")
        members += _NAMED_CLASSES[name] if name else re.escape(first)
        members += last and f"-{re.escape(last)}"
    return f"(?!/)[{'^' * is_negated}{members}]"
