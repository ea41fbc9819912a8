"""The tools that find files and text. Their docstrings are what a model is told."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import re2
from mcp.server.mcpserver.exceptions import ToolError
from pathspec.patterns.gitignore.basic import GitIgnoreBasicPattern

from holdfast import Entry, Volume
from holdfast.errors import HoldfastError
from holdfast_gateways.mcp.pages import Cursor, Limit, Row, page, start_of
from holdfast_gateways.mcp.text_cache import BINARY, TextCache
from holdfast_gateways.mcp.tree import (
    TEXT_BYTES_MAX,
    file_or_prefix,
    listable,
    normalized,
    refuse_link,
)
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.objects.units import CACHES

_BATCH_FILES = 256
_EXCERPT_BYTES = 400
_GLOBS_MAX = 256
_BRACES = re.compile(r"(?<!\\)\{([^{}]*)\}")
_LAST_CHARACTER = "\U0010ffff"


class _Skipped:
    """Counts what a search leaves out, by reason."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._examples: dict[str, str] = {}

    def add(self, reason: str, path: str) -> None:
        self._counts[reason] += 1
        self._examples.setdefault(reason, shortened(path))

    def __str__(self) -> str:
        return "".join(
            f"\n[Skipped {count} {reason}, such as {self._examples[reason]}.]"
            for reason, count in self._counts.items()
        )


class SearchTools:
    """The tools list, glob and grep."""

    def __init__(self, volume: Volume, cache: TextCache) -> None:
        self._volume = volume
        self._cache = cache

    def list(self, path: str = "", limit: Limit = 500, cursor: Cursor = "") -> str:
        """List one directory, by default the root. A directory ends with "/", and a file has its
        size. To list a whole tree, use glob."""
        found = file_or_prefix(self._volume, normalized(path))
        rows = [_row(found)] if isinstance(found, Entry) else self._children(found, cursor)
        return page(rows, cursor, limit, "[The directory is empty.]")

    def glob(self, pattern: str, path: str = "", limit: Limit = 500, cursor: Cursor = "") -> str:
        """Find the files below the directory `path` that match a glob, such as `src/**/*.py` or
        `*.{ts,tsx}`. A pattern without "/" matches names at any depth. `.git` and caches are
        skipped, unless `path` or the pattern names them."""
        skipped = _Skipped()
        walk = self._walk(path, pattern, cursor, skipped)
        rows = (Row(it.path, 0, it.path if is_wanted else None) for it, is_wanted in walk)
        is_limited = "" not in self._volume.permitted_prefixes("list")
        empty = f"[No file matches{' among those that the key may list' * is_limited}.]"
        if "[" in pattern:
            empty += "\n[To match a square bracket, put a backslash before it.]"
        return page(rows, cursor, limit, empty) + str(skipped)

    def grep(
        self,
        pattern: str,
        path: str = "",
        glob: str = "",
        ignore_case: bool = False,
        files_only: bool = False,
        limit: Limit = 200,
        cursor: Cursor = "",
    ) -> str:
        """Find the lines that match a regular expression (RE2: no lookaround or backreferences),
        as `path:line:text`. A match lies within one line. `path` is a file or directory, and `glob`
        selects files as in the tool glob. `files_only` returns just the paths. Binary files are
        skipped, and so are `.git` and caches unless `path` or `glob` names them."""
        regex = _compiled(f"(?m){pattern}".encode(), case_sensitive=not ignore_case, never_nl=True)
        skipped = _Skipped()
        self._cache.searches += 1

        def rows() -> Iterator[Row]:
            for batch in _batches(self._walk(path, glob, cursor, skipped), skipped):
                wanted = [entry for entry, is_wanted in batch if is_wanted]
                yield Row(batch[0][0].path, 0, None)
                for entry, text in zip(wanted, self._cache.texts(wanted), strict=True):
                    yield Row(entry.path, 0, None)
                    if isinstance(text, HoldfastError):
                        skipped.add(f"unreadable file(s) ({text.code})", entry.path)
                    elif text == BINARY:
                        skipped.add("binary file(s)", entry.path)
                    elif not files_only:
                        yield from _matches(regex, entry.path, text)
                    elif any(_matches(regex, entry.path, text)):
                        yield Row(entry.path, 0, entry.path)

        return page(rows(), cursor, limit, "[No line matches.]") + str(skipped)

    def _children(self, prefix: str, cursor: str) -> Iterator[Row]:
        last = ""
        for root in listable(self._volume, prefix):
            name, slash, _ = root.removeprefix(prefix).partition("/")
            if not slash:
                yield from map(_row, self._volume.list(root, start_after=start_of(cursor)[0][:-1]))
            elif name != last:
                yield Row(f"{prefix}{name}/", 0, f"{prefix}{name}/")
                last = name

    def _walk(
        self, path: str, glob: str, cursor: str, skipped: _Skipped
    ) -> Iterator[tuple[Entry, bool]]:
        """Yields the entries from the cursor on, and whether each is a file that `glob` selects."""
        prefix, start = file_or_prefix(self._volume, normalized(path)), start_of(cursor)[0]
        if isinstance(prefix, Entry):
            refuse_link(prefix)
            yield prefix, True
            return
        glob = "/" * glob.startswith(("/", "./")) + (normalized(glob) or "**")
        selects, last = _selector(glob), ""
        names = "|".join(re.escape(it) for it in (".git", *CACHES) if it not in glob.split("/"))
        hidden = re.compile(f"(?:^|/)(?:{names})(?:/|$)")
        # Only the directory that a glob names before its first wildcard is listed.
        literal = re.split(r"[*?\[{\\!]", glob.strip("/"))[0]
        for root in listable(self._volume, prefix + literal[: literal.rfind("/") + 1]):
            listed = self._volume.list_page(root, recursive=True, start_after=start[:-1])
            while True:
                for entry in listed.entries:
                    relative = entry.path.removeprefix(prefix)
                    if entry.path < start:
                        continue
                    if not (found := hidden.search(relative)):
                        yield entry, not entry.is_dir and selects(relative)
                    elif last != (last := prefix + relative[: found.end()]):
                        skipped.add("path(s) of git or caches (pass one as `path`)", last)
                if listed.next_token is None:
                    break
                end = listed.entries[-1].path if listed.entries else ""
                is_hidden = last.endswith("/") and end.startswith(last)
                listed = self._volume.list_page(
                    root,
                    recursive=True,
                    start_after=last + _LAST_CHARACTER,
                    token=None if is_hidden else listed.next_token,
                )


def _row(entry: Entry) -> Row:
    detail = {"file": f" ({entry.size} bytes)", "symlink": f" -> {entry.target}", "directory": ""}
    return Row(entry.path, 0, entry.path + detail[entry.kind])


def _compiled(pattern: bytes, **settings: bool) -> Any:
    options = re2.Options()
    for name, value in {"log_errors": False, "never_capture": True, **settings}.items():
        setattr(options, name, value)
    try:
        return re2.compile(pattern, options)
    except re2.error as error:
        raise ToolError(
            f"the pattern is not valid ({error.args[0].decode(errors='replace')}): put a backslash "
            "before a special character, and use no lookaround or backreference"
        ) from None


def _selector(glob: str) -> Callable[[str], bool]:
    """Returns the test of a file's relative path. A leading "!" selects the other files."""
    globs, expressions = [glob.removeprefix("!")], []
    while globs:
        if braces := _BRACES.search(each := globs.pop()):
            head, tail = each[: braces.start()], each[braces.end() :]
            globs += [head + choice + tail for choice in braces[1].split(",")]
        else:
            try:
                found, _ = GitIgnoreBasicPattern.pattern_to_regex(re.sub("^[#!]", r"\\\g<0>", each))
            except ValueError:
                found = None
            if found is None:
                raise ToolError(f"{shortened(glob)} is not a glob: try one like 'src/**/*.py'")
            # In git, a pattern that matches a directory also matches all that it holds.
            expressions.append(found.replace("(?:/|$)", "$"))
        if len(globs) + len(expressions) > _GLOBS_MAX:
            raise ToolError(f"the glob has more than {_GLOBS_MAX} alternatives: use fewer braces")
    regex = _compiled("|".join(expressions).encode(), dot_nl=True)
    return lambda path: bool(regex.search(path.encode())) != glob.startswith("!")


def _batches(
    walk: Iterable[tuple[Entry, bool]], skipped: _Skipped
) -> Iterator[list[tuple[Entry, bool]]]:
    """Groups a walk by count and size, and deselects what cannot be searched."""
    batch: list[tuple[Entry, bool]] = []
    size = 0
    for entry, is_selected in walk:
        is_wanted = is_selected and entry.is_file and entry.size <= TEXT_BYTES_MAX
        if is_selected and not is_wanted:
            too_large = f"file(s) of more than {TEXT_BYTES_MAX} bytes"
            skipped.add(too_large if entry.is_file else "symbolic link(s)", entry.path)
        batch.append((entry, is_wanted))
        size += entry.size * is_wanted
        if len(batch) == _BATCH_FILES or size >= TEXT_BYTES_MAX:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _matches(regex: Any, path: str, text: bytes) -> Iterator[Row]:
    """Yields the matching lines. Of a long line, it shows the part around the first match."""
    position, number, size = 0, 1, len(text) - text.endswith(b"\n")
    while text and position <= size and (found := regex.search(text, position, size)):
        start = text.rfind(b"\n", 0, found.start()) + 1
        end = text.find(b"\n", found.start()) % (len(text) + 1)
        number += text.count(b"\n", position, start)
        first = max(start, min(found.start() - _EXCERPT_BYTES // 4, end - _EXCERPT_BYTES))
        line = text[first : min(end, first + _EXCERPT_BYTES)].decode(errors="ignore")
        if end - start > _EXCERPT_BYTES:
            column = len(text[start:first].decode(errors="ignore")) + 1
            line += f" [Part of a long line: read it with offset={number}, column={column}.]"
        yield Row(path, number, f"{path}:{number}:{line}")
        position, number = end + 1, number + 1
