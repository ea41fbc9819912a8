"""The tools diff, merge, pull and resolve. Their docstrings are what a model is told."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import groupby
from typing import Literal

from mcp.server.mcpserver.exceptions import ToolError

from holdfast import Diff, Difference, MergeConflict, MergeReport, Volume
from holdfast_gateways.mcp.checkpoints import Checkpoints
from holdfast_gateways.mcp.pages import PAGE_LINES_MAX, Cursor, Limit, Row, page, start_of
from holdfast_gateways.mcp.tree import normalized
from holdfast_kvstore.objects.units import CACHES

_Side = Literal["clone", "origin"]
_PIECE_CHARACTERS = 2_000


class ReviewTools:
    """Compares the volume with its base or a checkpoint, and merges it."""

    def __init__(self, volume: Volume, checkpoints: Checkpoints, sees_base: bool) -> None:
        self._volume = volume
        self._checkpoints = checkpoints
        self._sees_base = sees_base
        self._report: list[Row] = []
        """The report of the last merge or pull, which a second call could not produce again."""
        self._seen_origin: str | None = None
        """The state in which the agent last saw the origin's changes."""

    def diff(
        self,
        paths: list[str] | None = None,
        since: str = "",
        incoming: bool = False,
        patch: bool = True,
        limit: Limit = PAGE_LINES_MAX,
        cursor: Cursor = "",
    ) -> str:
        """Show what has changed, as git does: the changes `since` a named checkpoint, or else all
        that this key can compare, as the first line says. `paths` selects files and directories.
        With `patch` false, it only names the changed paths. `incoming` shows instead what the
        origin of a clone has changed. Caches are left out."""
        if incoming:
            if since or not self._sees_base:
                raise ToolError("incoming needs a key that may read a clone's origin, and no since")
            found = self._volume.diff(paths=_selected(paths), incoming=True)
            head = "[Changes of the origin that this clone lacks.]"
            self._seen_origin = self._seen_origin if cursor else found.state
        elif self._sees_base and not since:
            found = self._volume.diff(paths=_selected(paths))
            head = f'[Changes that are not merged. For merge, reviewed="{found.state}".]'
        else:
            known = [self._checkpoints.named(since)] if since else self._checkpoints.all()
            if not known and self._checkpoints.changes:
                raise ToolError("the key could take no checkpoint to compare with: read the files")
            if not known:
                return "[No changes by these tools. The key cannot see earlier changes.]"
            earlier = self._checkpoints.opened(known[0])
            found = earlier.diff(self._volume, paths=_selected(paths), exclude=CACHES)
            head = f"[Changes since {known[0].name}.]"
        rows = _rows(found, patch, start_of(cursor)[0])
        # Only the first page names the state, because a later one may hold unseen changes.
        empty = "[No changes at these paths, which are not patterns.]" if paths else "[No changes.]"
        return f"{head}\n" * (not cursor) + page(rows, cursor, limit, empty)

    def merge(
        self,
        paths: list[str] | None = None,
        exclude: list[str] | None = None,
        prefer: _Side | None = None,
        reviewed: str | None = None,
        dry_run: bool = False,
        cursor: Cursor = "",
    ) -> str:
        """Apply this clone's changes to its origin, all at once. Undo cannot take that back. A
        conflict changes nothing, unless `prefer` names the side whose version wins. `dry_run` only
        reports. `reviewed` comes from a diff of the same `paths`, and makes the merge fail if
        anything has changed since. `exclude` has patterns as in .gitignore. With `cursor`, the call
        only shows more of the last report."""
        text = self._reported(
            lambda: self._volume.merge(
                paths=_selected(paths),
                exclude=exclude or None,
                prefer=prefer,
                reviewed=reviewed or None,
                dry_run=dry_run,
            ),
            f"{'Would make' if dry_run else 'Made'} {{}} change(s) to the origin.",
            cursor,
        )
        if not (dry_run or cursor):
            self._checkpoints.note_merge()
        return text

    def pull(
        self,
        paths: list[str] | None = None,
        exclude: list[str] | None = None,
        prefer: _Side | None = None,
        dry_run: bool = False,
        cursor: Cursor = "",
    ) -> str:
        """Take the origin's changes into this clone. A conflict changes nothing, unless `prefer`
        names the side whose version wins. `dry_run` only reports. `exclude` has patterns as in
        .gitignore. With `cursor`, the call only shows more of the last report."""
        if not (dry_run or cursor):
            self._checkpoints.prepare()
        return self._reported(
            lambda: self._volume.pull(
                paths=_selected(paths), exclude=exclude or None, prefer=prefer, dry_run=dry_run
            ),
            f"{'Would make' if dry_run else 'Made'} {{}} change(s) to this clone.",
            cursor,
        )

    def resolve(self, paths: list[str], cursor: Cursor = "") -> str:
        """Mark this clone's version of conflicting `paths` as the resolution, so that the next
        merge replaces the origin's version. First edit them to hold the work of both sides. Other
        changes of the origin below `paths` are pulled. It fails if the origin has changed them
        since your last diff with `incoming`. `cursor` is as for pull."""
        if not (selected := _selected(paths)):
            raise ToolError("name the files or directories whose conflicts you have resolved")
        if self._seen_origin is None:
            raise ToolError("first see what the origin has changed, with diff(incoming=true)")
        self._checkpoints.prepare()
        resolve = partial(self._volume.resolve, selected, reviewed=self._seen_origin)
        summary = "Resolved, with {} change(s) to this clone."
        return self._reported(resolve, summary, cursor)

    def _reported(self, run: Callable[[], MergeReport], summary: str, cursor: str) -> str:
        if cursor:
            return page(self._report, cursor, PAGE_LINES_MAX, "[The report has no more lines.]")
        try:
            report = run()
        except MergeConflict as error:
            lines = [f"conflict: {path} ({why})" for path, why in error.conflicts.items()]
            raise ToolError(
                self._first_page(
                    f"nothing was changed, because of {len(lines)} conflict(s): see the origin's "
                    "side with diff(incoming=true), edit your files to hold both sides' work, and "
                    "call resolve; or pass prefer, which discards the other side's version",
                    lines,
                )
            ) from None
        lines = [f"overruled: {path} ({why})" for path, why in report.conflicts.items()]
        lines += [f"combined: {path}" for path in report.combined]
        lines += [f"excluded: {path}" for path in report.excluded]
        lines += [f"note: {path}: {note}" for path, note in report.notes.items()]
        return self._first_page(summary.format(report.changes), lines)

    def _first_page(self, summary: str, lines: list[str]) -> str:
        self._report = [Row("", number, line) for number, line in enumerate([summary, *lines])]
        return page(self._report, "", PAGE_LINES_MAX, "")


def _selected(paths: list[str] | None) -> list[str] | None:
    """Returns the paths for the API, where None stands for all of them."""
    cleaned = [normalized(path) for path in paths or ()]
    return cleaned if cleaned and all(cleaned) else None


def _rows(found: Diff, patch: bool, start: str) -> Iterator[Row]:
    for path, changes in groupby(found, lambda change: change.path):
        if path >= start:
            lines = (line for change in changes for line in _lines(found, change, patch))
            yield from (Row(path, number, line) for number, line in enumerate(lines))


def _lines(found: Diff, change: Difference, patch: bool) -> Iterator[str]:
    if not patch:
        source = f"{change.before.path} -> " if change.before and change.kind == "renamed" else ""
        yield f"{change.kind} {source}{change.path}"
        return
    for line in found.patch(change).decode(errors="replace").removesuffix("\n").split("\n"):
        yield line[:_PIECE_CHARACTERS]
        for start in range(_PIECE_CHARACTERS, len(line), _PIECE_CHARACTERS):
            yield f"[The line continues:]{line[start : start + _PIECE_CHARACTERS]}"
