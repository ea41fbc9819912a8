"""Formats the difference of one file as git does."""

from __future__ import annotations

import difflib
import io
import re
from collections.abc import Iterator

from holdfast._volumes.values import Entry

_ESCAPED = re.compile(rb'[\x00-\x1f"\\\x7f]')
_NOTHING = b"/dev/null"


def header(before: Entry | None, after: Entry | None) -> bytes:
    """Returns the lines that name a file, and say what happened to its path and mode."""
    old, new = before or after, after or before
    assert old is not None and new is not None, "a difference has a side"
    lines = [b"diff --git %b %b" % (quoted(f"a/{old.path}"), quoted(f"b/{new.path}"))]
    if before is None or after is None:
        lines.append(b"%b file mode %b" % (b"deleted" if before else b"new", _mode(old)))
    elif _mode(old) != _mode(new):
        lines += [b"old mode " + _mode(old), b"new mode " + _mode(new)]
    if old.path != new.path:
        lines += [b"rename from " + quoted(old.path), b"rename to " + quoted(new.path)]
    return b"\n".join(lines) + b"\n"


def hunks(before: Entry | None, after: Entry | None, old: bytes, new: bytes) -> bytes:
    """Returns a unified diff of two contents, or one line if either is not text."""
    if old == new:
        return b""
    if 0 in old or 0 in new:
        return omitted(before, after)
    # As in git, a name that contains spaces is followed by a tab.
    names = [name + b"\t" * (b" " in name) for name in _names(before, after)]
    lines = io.BytesIO(old).readlines(), io.BytesIO(new).readlines()
    return b"".join(_ended(difflib.diff_bytes(difflib.unified_diff, *lines, names[0], names[1])))


def omitted(before: Entry | None, after: Entry | None) -> bytes:
    """Returns the line for content that is not shown. `git apply` refuses a patch that has it."""
    return b"Binary files %b and %b differ\n" % _names(before, after)


def quoted(path: str) -> bytes:
    """Returns a path for a patch, in C-style quotes if it has special characters."""
    data = path.encode()
    escaped = _ESCAPED.sub(lambda found: b"\\%03o" % found[0][0], data)
    return data if escaped == data else b'"%b"' % escaped


def _names(before: Entry | None, after: Entry | None) -> tuple[bytes, bytes]:
    old = quoted(f"a/{before.path}") if before else _NOTHING
    return old, quoted(f"b/{after.path}") if after else _NOTHING


def _mode(entry: Entry) -> bytes:
    return b"120000" if entry.kind == "symlink" else b"100755" if entry.mode & 0o100 else b"100644"


def _ended(lines: Iterator[bytes]) -> Iterator[bytes]:
    for line in lines:
        yield line if line.endswith(b"\n") else line + b"\n\\ No newline at end of file\n"
