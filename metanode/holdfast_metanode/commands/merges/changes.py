"""Applies the source's deletions and puts to the target, path by path."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_kvstore.namespace.tree import FILE, Node
from holdfast_kvstore.objects.access import Action
from holdfast_metanode.commands.merges.placing import make_plain, place, twin_of
from holdfast_metanode.commands.merges.plan import DELETIONS, PUTS
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.comparison import (
    changed_fields,
    is_equivalent,
    is_same,
    listed,
)
from holdfast_metanode.state.namespace.diff import Difference

ADDED_TWICE, CHANGED_TWICE = "added on both sides", "changed on both sides"


class Changes:
    """Compares each path's three nodes. Whatever both sides have changed there is a conflict."""

    def __init__(self, step: Step) -> None:
        self._step, self._conflict = step, step.conflict
        self._base, self._source, self._target = step.base, step.source, step.target

    def apply_deletions(self) -> Iterator[None]:
        for _, path in self._step.plan.items(self._step.plan.current(DELETIONS)):
            self._delete(Difference(path, listed(self._base.tree.exact(path)), None))
            if self._enters_base(path):
                self._base.remove(path)
                if self._step.progress.settles:
                    make_plain(self._base, path)
            yield

    def apply_puts(self) -> Iterator[None]:
        for _, path in self._step.plan.items(self._step.plan.current(PUTS)):
            after = self._source.find(path)
            self._put(Difference(path, listed(self._base.tree.exact(path)), after), after)
            if self._enters_base(path):
                place(self._base, after)
            yield

    def _enters_base(self, path: bytes) -> bool:
        """Returns whether the next base is built path by path, and gets this change."""
        return not self._step.is_whole

    def _applies(self, change: Difference, found: Node | None) -> bool:
        """Returns whether to apply the source's change. `found` is the target's node there."""
        path, before, after, _ = change
        if is_equivalent(found, before):
            return True
        if is_same(before, after) or is_equivalent(found, after):
            return False
        if before is None:
            return self._conflict(path, ADDED_TWICE)
        if after is None:
            return self._conflict(path, "deleted in the {source}, and changed in the {target}")
        if found is None:
            return self._conflict(path, "changed in the {source}, and gone from the {target}")
        return self._conflict(path, CHANGED_TWICE)

    def _delete(self, change: Difference) -> None:
        target, path = self._target, change.path
        target.require(path, Action.DELETE_CURRENT)
        found = listed(target.tree.exact(path))
        if found is None or not self._applies(change, found):
            return
        if not (path.endswith(b"/") and found.inode.size) or self._source.directory(path):
            target.delete(found)
            return
        has_conflict_below = self._step.progress.last_conflict.startswith(path)
        if has_conflict_below and not self._step.source_wins:
            return
        if self._conflict(path, "deleted in the {source}, and added to in the {target}"):
            target.delete(found, recursive=True)

    def _put(self, change: Difference, after: Node) -> None:
        self._target.require(change.path, Action.WRITE if change.before else Action.CREATE)
        found = self._target.tree.exact(change.path)
        if not self._applies(change, listed(found)):
            return
        if found and change.before and _keeps_inode(change.before, after, found):
            self._target.set_attributes(found, after)
        elif found or self._make_way(change.path):
            self._target.put(after)

    def _make_way(self, path: bytes) -> bool:
        """Creates the missing parents of a new path in the target, and deletes what is in the way.
        Returns False if that causes a conflict that the source does not win."""
        target = self._target
        missing = target.missing_directories(path)
        if other := self._twin_in_the_way(first := (*missing, path)[0]):
            if not self._conflict(first, "a file on one side, and a directory on the other"):
                return False
            target.delete(other, recursive=other.path.endswith(b"/"))
        for directory in missing:
            kept, was_deleted = self._missing_directory(directory)
            reason = "added to in the {source}, and gone from the {target}"
            if was_deleted and not self._conflict(directory, reason):
                return False
            if kept and target.may_create(directory):
                target.put(kept)
        return True

    def _twin_in_the_way(self, path: bytes) -> Node | None:
        other = self._target.tree.exact(twin_of(path))
        return other if other and not self._source.exact(other.path) else None

    def _missing_directory(self, path: bytes) -> tuple[Node | None, bool]:
        """Returns the source's node of a directory that the target lacks, unless it is implicit,
        and whether the target has deleted it."""
        kept, before = listed(self._source.exact(path)), self._base.tree.exact(path)
        return kept, bool(kept and before and not before.inode.implicit)


def _keeps_inode(before: Node, after: Node, found: Node) -> bool:
    """Returns whether the target's inode can be updated in place: only attributes have changed, and
    the file has no other hard link."""
    is_single = found.inode.kind == FILE and found.inode.links == after.inode.links == 1
    fields = changed_fields(before.inode, after.inode)
    return is_single and not {"kind", "content"} & {*fields} and is_equivalent(found, before)
