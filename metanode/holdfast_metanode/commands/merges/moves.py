"""Finds where each side has moved the files of the base that it no longer has at their path.

After the renames were repeated, these are the target's renames, and those of the source that could
not be repeated. An ETag finds a file that has another inode by now, as after an earlier merge.
"""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_kvstore.namespace.tree import FILE, Node, Tree
from holdfast_kvstore.objects.units import repository_of
from holdfast_metanode.commands.merges.plan import Table
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.selection import Selection

_TARGET_NAMES_MAX = 100_000
"""The search in the target ends after this many names, as its writers are waiting."""


class Moves:
    """Each search runs only if the merge needs its result."""

    def __init__(self, step: Step) -> None:
        self._step = step

    def find_in_target(self) -> Iterator[None]:
        step, progress = self._step, self._step.progress
        if not progress.lacks_paths:
            return
        selection = step.without_excluded(step.target.listable())
        for _ in self._find(Table.TARGET_MOVES, progress.staged.layer, selection):
            if progress.names > _TARGET_NAMES_MAX:
                progress.has_unknown_moves = True
                return
            yield

    def find_in_source(self) -> Iterator[None]:
        step = self._step
        if step.progress.lacks_paths or step.target_wins:
            yield from self._find(Table.SOURCE_MOVES, step.progress.clone_layer, step.selection)

    def in_target(self, node: Node) -> Node | None:
        """Returns what a node of the base has become, if the target has moved it."""
        return self._moved(Table.TARGET_MOVES, self._step.target.tree, node)

    def in_source(self, node: Node) -> Node | None:
        """Returns what a node of the base has become, if the source has moved it."""
        return self._moved(Table.SOURCE_MOVES, self._step.source, node)

    def _find(self, table: Table, layer: int, selection: Selection) -> Iterator[None]:
        step, progress = self._step, self._step.progress
        diff, counted = step.diff(layer, selection, finds_renames=True), 0
        for position, change in diff.walk(progress.cursor, enters_deleted=False):
            progress.cursor, progress.names = position, progress.names + 1
            if change is not None and change.after and not repository_of(change.path):
                old_key = change.before and _content_key(change.before)
                if change.is_renamed and change.before:
                    step.plan.put(table, change.before.path, change.path)
                if (key := _content_key(change.after)) and key != old_key:
                    step.plan.put(table, key, change.path)
            step.batch.other_work += diff.work - counted
            counted = diff.work
            yield

    def _moved(self, table: Table, tree: Tree, node: Node) -> Node | None:
        plan, key = self._step.plan, _content_key(node)
        for path in (plan.mapped(table, node.path), key and plan.get(table, key)):
            if path and path != node.path and (found := tree.exact(path)):
                return found
        return None


def _content_key(node: Node) -> bytes:
    """Returns a key that no path has, or nothing for what its ETag does not identify."""
    inode = node.inode
    is_empty = inode.kind == FILE and not inode.size
    return b"" if is_empty or node.path.endswith(b"/") else b"\0" + inode.etag.encode()
