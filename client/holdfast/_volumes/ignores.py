"""The paths that a diff or merge leaves out: caches, an ignore file, and `exclude`."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Collection, Sequence
from functools import lru_cache

from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_text
from holdfast_kvstore.objects.names import directories_above, shortened
from holdfast_kvstore.objects.units import CACHES, IGNORE_FILE, database_of, index_of, repository_of

PATTERN_BYTES_MAX = 64 << 10


class Ignores:
    """Patterns in git's syntax, of which the last one that matches decides.

    Args:
        has_caches: Whether to leave out the caches that no pattern with "!" names.
    """

    def __init__(self, patterns: Sequence[str], *, has_caches: bool) -> None:
        patterns = [it for it in patterns if it.strip() and not it.startswith("#")]
        caches, negated = CACHES * has_caches, [it for it in patterns if it.startswith("!")]
        named = [name for name in caches if any(name in it for it in negated)]
        self.caches = [it for it in caches if it not in named]
        """The names that are left out everywhere. The metadata node does that by itself."""
        self.has_patterns = bool(patterns)
        text = "\n".join(patterns).encode()
        if len(text) > PATTERN_BYTES_MAX:
            raise InvalidArgument(f"the patterns to exclude exceed {PATTERN_BYTES_MAX} bytes")
        self.digest = hashlib.blake2b(text, digest_size=4).hexdigest() if patterns else ""
        self._matches = _matcher((*named, *patterns)) if patterns else None

    def excluded(self, path: str, exists: Callable[[str], bool]) -> str | None:
        """Returns the outermost excluded directory above `path`, or `path` if only it is excluded.

        A unit is in or out as a whole: no pattern applies in a git repository or a vector index,
        and the journal of a database that `exists` goes with that database.
        """
        if self._matches is None:
            return None
        encoded = path.encode()
        unit = index_of(encoded) or repository_of(encoded) or encoded
        for directory in map(bytes.decode, directories_above(unit)):
            if self._matches(directory):
                return directory
        is_excluded, database = self._matches(unit.decode()), database_of(unit).decode()
        if self._matches(database) != is_excluded and exists(database):
            is_excluded = not is_excluded
        return unit.decode() if is_excluded else None


def checked_patterns(exclude: object) -> list[str]:
    """Validates the argument `exclude`."""
    if exclude is None:
        return []
    if isinstance(exclude, str) or not isinstance(exclude, Collection):
        raise InvalidArgument("exclude must be None, or a list of patterns")
    for pattern in exclude:
        check_text("a pattern", pattern)
        if not pattern.strip() or pattern.startswith("#") or "\n" in pattern:
            raise InvalidArgument(f"{shortened(pattern)} is not a pattern, but empty or a comment")
    return [it.removeprefix(".") if it.startswith("./") else it for it in exclude]


def patterns_in(content: bytes) -> list[str]:
    """Returns the lines of an ignore file."""
    if len(content) > PATTERN_BYTES_MAX:
        raise InvalidArgument(f"{IGNORE_FILE} is larger than {PATTERN_BYTES_MAX} bytes")
    lines = content.decode("utf-8-sig", errors="replace").splitlines()
    for number, line in enumerate(lines, 1):
        if "\0" in line or ("\N{REPLACEMENT CHARACTER}" in line and not line.startswith("#")):
            raise InvalidArgument(f"line {number} of {IGNORE_FILE} is not UTF-8: save it as that")
    return lines


@lru_cache(16)
def _matcher(patterns: tuple[str, ...]) -> Callable[[str], bool]:
    """Returns whether the patterns exclude a path by its own name, as git asks for each level.

    RE2 matches in linear time, so no tenant's pattern can stall a shared gateway.
    """
    import re2
    from pathspec.patterns.gitignore.spec import GitIgnoreSpecPattern

    options = re2.Options()
    options.log_errors, options.dot_nl = False, True
    expressions, excludes = re2.Set.SearchSet(options), []
    for pattern in patterns:
        # The library's expressions also match what lies below a match, which "$" prevents. A final
        # "**" must then name the entries itself.
        whole = re.sub(r"/\*\*(/?) *$", r"/**/*\1", pattern)
        try:
            expression, is_excluding = GitIgnoreSpecPattern.pattern_to_regex(whole)
            if expression is not None:
                expressions.Add(f"(?:{expression!s})$")
                excludes.append(bool(is_excluding))
        except (ValueError, re2.error):
            raise InvalidArgument(f"{shortened(pattern)} is not a valid pattern") from None
    try:
        expressions.Compile()
    except re2.error:
        raise InvalidArgument("the patterns to exclude are too complex") from None
    return lambda path: bool(found := expressions.Match(path)) and excludes[max(found)]
