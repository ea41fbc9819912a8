"""Compares two states of a volume, and merges a clone into its origin."""

from __future__ import annotations

import base64
import json
import os
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from time import monotonic
from typing import Literal

from holdfast._meta import metadata_methods as methods
from holdfast._volumes import patches
from holdfast._volumes.data.reading import Reader
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.operations import only
from holdfast._volumes.values import Entry, entry_of
from holdfast.errors import (
    ConditionFailed,
    Expired,
    InvalidArgument,
    MergeConflict,
    Unavailable,
)
from holdfast_kvstore.checks import check_text
from holdfast_kvstore.objects.limits import SELECTED_PATHS_MAX
from holdfast_kvstore.objects.names import encode_literal, shortened
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns

Side = Literal["clone", "origin"]
_SIDES = {
    None: ns.MergeRequest.NEITHER,
    "clone": ns.MergeRequest.CLONE,
    "origin": ns.MergeRequest.ORIGIN,
}
_TOKEN_CHARACTERS_MAX = 128 << 10
_STATE = re.compile(r"[0-9a-f]{1,16}(-[0-9a-f]{1,16}){1,2}")
_LINE_BYTES = 32
_NAMED_CONFLICTS_MAX = 3
_MERGE_S = 120
"""How long a merge is retried while it waits behind other merges or is interrupted."""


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
        self, fetch: Callable[..., DiffPage], earlier: Reader | None, later: Reader
    ) -> None:
        page = fetch()
        self.state = page.state
        """Identifies the later state at the start of the comparison. A merge with this as its
        `reviewed` argument fails if the clone has changed since."""
        self._differences = _differences(page, fetch)
        self._earlier, self._later = earlier, later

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
        old = _content(self._earlier or self._later, before, of_base=self._earlier is None)
        new = _content(self._later, after, of_base=False)
        if old and new and max(old.count(b"\n"), new.count(b"\n")) > bytes_max // _LINE_BYTES:
            raise _TooLargeError  # The time of a diff grows faster than the number of lines.
        return patches.hunks(before, after, old, new)


class _TooLargeError(Exception):
    """A file is too large to be compared line by line."""


@dataclass(frozen=True, slots=True)
class MergeReport:
    """The outcome of `Volume.merge`."""

    changes: int
    """The number of changes that were made to the origin."""
    conflicts: Mapping[str, str] = field(hash=False)
    """The conflicts that were resolved for the preferred side, as a reason for each path."""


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


def read_diff(namespace: Namespace, query: ns.ReadOperation, token: str | None) -> DiffPage:
    """Returns the page of a diff that follows `token`."""
    try:
        query.cursor = base64.b64decode((token or "")[:_TOKEN_CHARACTERS_MAX], b"-_", validate=True)
    except (TypeError, ValueError):
        raise InvalidArgument("the token is not one that a diff returned") from None
    result = namespace.read(query)
    following = base64.urlsafe_b64encode(result.cursor).decode()
    differences = [_difference_of(each) for each in result.differences]
    return DiffPage(differences, following or None, result.state)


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


def merge(
    namespace: Namespace, request: ns.MergeRequest, prefer: Side | None, reviewed: str | None
) -> MergeReport:
    """Adds `prefer` and `reviewed` to the request, and runs the merge. Raises MergeConflict."""
    if prefer not in list(_SIDES):
        raise InvalidArgument(f"prefer must be 'clone', 'origin' or None, not {prefer!r}")
    request.prefer = _SIDES[prefer]
    if reviewed is not None:
        check_text("reviewed", reviewed)
        if not _STATE.fullmatch(reviewed):
            raise InvalidArgument(f"{shortened(reviewed)} is not the state of a diff")
        request.if_state = reviewed
    changes, conflicts = _run_merge(namespace, request)
    if conflicts and prefer is None:
        named = [f"{shortened(path)} is {conflicts[path]}" for path in conflicts]
        count = len(conflicts)
        raise MergeConflict(
            f"clone {request.name!r} was not merged, because of {count} "
            f"conflict{'s' * (count > 1)} ({'; '.join(named[:_NAMED_CONFLICTS_MAX])}"
            f"{'; ...' * (count > _NAMED_CONFLICTS_MAX)}): prefer one side, or merge other paths",
            conflicts=json.dumps(conflicts),
        )
    return MergeReport(changes, conflicts)


def _run_merge(namespace: Namespace, request: ns.MergeRequest) -> tuple[int, dict[str, str]]:
    """Runs a merge step by step. Returns the number of changes, and the conflicts."""
    end_s = monotonic() + _MERGE_S
    conflicts: dict[str, str] = {}
    request.merge_id = os.urandom(16)
    while True:
        try:
            outcome = namespace.change(methods.MERGE_VOLUME, request)
        except Unavailable as error:  # The merge may have timed out behind other merges.
            if error.reason is not Reason.NOT_APPLIED or monotonic() > end_s:
                raise
            continue
        conflicts |= {each.path: each.reason for each in outcome.conflicts}
        if outcome.state == outcome.FINISHED:
            return outcome.changes, dict(sorted(conflicts.items()))
        request.is_continued = outcome.state == outcome.UNFINISHED
        if not request.is_continued:
            conflicts.clear()
            if monotonic() > end_s:
                raise Unavailable(
                    f"the merge of clone {request.name!r} was interrupted for {_MERGE_S} s, and "
                    "nothing was changed: try again",
                    reason=Reason.NOT_APPLIED,
                )
