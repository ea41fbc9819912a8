"""Compares two states of a volume."""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, replace
from typing import Literal, NamedTuple

from holdfast._volumes import patches
from holdfast._volumes.data.reading import Reader
from holdfast._volumes.ignores import Ignores
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.operations import only
from holdfast._volumes.values import Entry, entry_of
from holdfast.errors import ConditionFailed, Expired, InvalidArgument
from holdfast_kvstore.checks import check_text
from holdfast_kvstore.objects.diff_cursors import cursor_after, path_of
from holdfast_kvstore.objects.limits import SELECTED_PATHS_MAX
from holdfast_kvstore.objects.names import encode_literal, shortened
from holdfast_proto import namespace_pb2 as ns

_TOKEN_CHARACTERS_MAX = 128 << 10
_NUMBER = "[0-9a-f]{1,16}"
_STATE = re.compile(rf"({_NUMBER}(?:-{_NUMBER}){{1,2}})(?:\.({_NUMBER})(?:\.({_NUMBER}))?)?")
_LINE_BYTES = 32


class State(NamedTuple):
    """What a review has seen. `Diff.state` joins the parts with dots."""

    clone: str
    origin_position: int
    patterns: str
    """A digest of the patterns that have excluded paths, if there are any."""

    @classmethod
    def parse(cls, text: str) -> State:
        check_text("reviewed", text)
        if not (found := _STATE.fullmatch(text)):
            raise InvalidArgument(f"{shortened(text)} is not the state of a diff")
        return cls(found[1], int(found[2] or "0", 16), found[3] or "")

    def __str__(self) -> str:
        return f"{self.clone}.{self.origin_position:x}.{self.patterns}".removesuffix(".")


@dataclass(frozen=True, slots=True)
class Difference:
    """What happened to one file, directory or symbolic link."""

    kind: Literal["added", "changed", "deleted", "renamed"]
    """What happened. A renamed directory's entries are listed only if they changed too."""
    path: str
    """The path in the later state. For a deleted entry, the path that it would have there."""
    before: Entry | None
    """The entry in the earlier state, with its path there. None if it was added."""
    after: Entry | None
    """The entry in the later state. None if it was deleted."""
    fields: tuple[str, ...] = ()
    """What differs between `before` and `after`: any of "kind", "content", "mode", "owner",
    "mtime", "metadata", "tags" and "xattrs"."""


@dataclass(frozen=True, slots=True)
class DiffPage:
    """One page of a diff. It may be short or empty although more follow."""

    differences: list[Difference]
    next_token: str | None
    """The `token` for the next page, or None on the last page."""
    state: str
    """Identifies the later state at the time of this page. See `Diff.state`."""


class Diff(Iterator[Difference]):
    """Yields the differences between two states in the order of their paths. See `Volume.diff`."""

    def __init__(
        self, fetch: Callable[..., DiffPage], earlier: Reader, later: Reader, *, is_from_base: bool
    ) -> None:
        page = fetch(token=None)
        self.state = page.state
        """Identifies the later state, and a clone's origin, at the start of the comparison. It is
        the `reviewed` argument of a merge."""
        self._differences = _differences(page, fetch)
        self._earlier, self._later, self._is_from_base = earlier, later, is_from_base

    def __next__(self) -> Difference:
        return next(self._differences)

    def patch(self, change: Difference, *, bytes_max: int = 1 << 20) -> bytes:
        """Returns one of the differences as `git diff` prints it.

        What git cannot express becomes a line that starts with "#", as for a directory.
        Content that is larger than `bytes_max`, or no longer stored, is treated as binary.

        Raises:
            ConditionFailed: The file has changed since it was compared.
        """
        before, after = change.before, change.after
        if change.path.endswith("/"):
            name = patches.quoted(change.path)
            if before and after and before.path != change.path:
                name = patches.quoted(before.path) + b" to " + name
            return b"# %b directory %b\n" % (change.kind.encode(), name)
        if before and after and before.kind != after.kind:
            halves = replace(change, after=None), replace(change, before=None)
            return b"".join(self.patch(half, bytes_max=bytes_max) for half in halves)
        head, body, note = patches.header(before, after), b"", ""
        if not (before and after) or "content" in change.fields:
            try:
                body = self._hunks(change, bytes_max)
            except Expired:
                note = "the earlier content is no longer stored"
                body = patches.omitted(before, after)
            except _TooLargeError:
                note, body = "too large to show", patches.omitted(before, after)
        if not note and (hidden := [it for it in change.fields if it not in ("content", "mtime")]):
            is_shown = hidden == ["mode"] and b"\nold mode " in head
            note = "" if is_shown else f"changed {', '.join(hidden)}"
        is_empty = head.count(b"\n") == 1 and not body
        if is_empty and not note:
            note = "written again, or only its time changed"
        comment = b"# %b: %b\n" % (patches.quoted(change.path), note.encode()) if note else b""
        return comment + (b"" if is_empty else head + body)

    def _hunks(self, change: Difference, bytes_max: int) -> bytes:
        before, after = change.before, change.after
        if any(entry.size > bytes_max for entry in (before, after) if entry):
            raise _TooLargeError
        old = _content(self._earlier, before, of_base=self._is_from_base)
        new = _content(self._later, after, of_base=False)
        if old and new and max(old.count(b"\n"), new.count(b"\n")) > bytes_max // _LINE_BYTES:
            raise _TooLargeError  # The time of a diff grows faster than the number of lines.
        return patches.hunks(before, after, old, new)


class _TooLargeError(Exception):
    """A file is too large to be compared line by line."""


def _differences(page: DiffPage, fetch: Callable[..., DiffPage]) -> Iterator[Difference]:
    yield from page.differences
    while page.next_token is not None:
        page = fetch(token=page.next_token)
        yield from page.differences


def checked_paths(paths: object) -> list[str]:
    """Validates the paths to compare or merge. None becomes [], which selects all paths."""
    if paths is None:
        return []
    if (
        isinstance(paths, str)
        or not isinstance(paths, Collection)
        or not 0 < len(paths) <= SELECTED_PATHS_MAX
    ):
        raise InvalidArgument(f"paths must be None, or a list of 1 to {SELECTED_PATHS_MAX} paths")
    for path in paths:
        encode_literal(path)
    return list(paths)


def read_diff(
    namespace: Namespace,
    query: ns.ReadOperation,
    token: str | None,
    ignores: Ignores,
    exists: Callable[[str], bool],
    excluded: list[str] | None = None,
) -> DiffPage:
    """Returns the page of a diff that follows `token`, and adds what it leaves out to `excluded`.

    `exists` says whether the later state has a path.
    """
    try:
        query.cursor = base64.b64decode((token or "")[:_TOKEN_CHARACTERS_MAX], b"-_", validate=True)
    except (TypeError, ValueError):
        raise InvalidArgument("the token is not one that a diff returned") from None
    result = namespace.read(query)
    differences, excluded = [], [] if excluded is None else excluded
    for each in result.differences:
        # A rename counts unless both of its paths are excluded, as a file would vanish otherwise.
        paths = each.path, *([each.before.path] if each.is_renamed else [])
        tops = [ignores.excluded(it, exists) for it in paths]
        if not all(tops):
            differences.append(_difference_of(each))
        if tops[0]:
            excluded += filter(None, tops)
    cursor = result.cursor
    if cursor and (top := ignores.excluded(path_of(cursor), exists)) and top.endswith("/"):
        cursor = cursor_after(cursor, top)
        excluded.append(top)
    state = result.state
    if result.HasField("origin_position") or ignores.digest:
        state = str(State(state, result.origin_position, ignores.digest))
    return DiffPage(differences, base64.urlsafe_b64encode(cursor).decode() or None, state)


def _difference_of(found: ns.PathDifference) -> Difference:
    before = entry_of(found.before) if found.HasField("before") else None
    after = entry_of(found.after) if found.HasField("after") else None
    if before is None or after is None:
        return Difference("deleted" if before else "added", found.path, before, after)
    kind: Literal["renamed", "changed"] = "renamed" if found.is_renamed else "changed"
    return Difference(kind, found.path, before, after, tuple(found.fields))


def _content(reader: Reader, entry: Entry | None, *, of_base: bool) -> bytes:
    if entry is None or not entry.size or entry.target:
        return b"" if entry is None else entry.target.encode()
    query = ns.ReadOperation(kind=ns.ReadOperation.OPEN, volume=reader.volume_id, path=entry.path)
    query.of_base = of_base
    with only(reader.open_each([query])) as layout:
        if layout.entry.inode.etag != entry.etag:
            raise ConditionFailed(f"{shortened(entry.path)} has changed since it was compared")
        return reader.read_bytes(layout, 0, layout.size)
