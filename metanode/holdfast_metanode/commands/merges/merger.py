"""Decides, path by path, what a merge does to the origin.

It first repeats the clone's renames in both the origin and the base. A file that the origin has
changed thus keeps that change under its new name. It then compares the base with the clone by path.
A rename that could not be repeated shows up there as deletions and additions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import accumulate

from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument
from holdfast_kvstore.namespace import names
from holdfast_kvstore.namespace.tree import FILE, Node, Tree, inode_key, split
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.limits import MERGED_CHANGES_MAX
from holdfast_kvstore.objects.names import shortened
from holdfast_metanode.commands.merges.audit import audit_changes
from holdfast_metanode.commands.merges.datasets import DatasetGuard
from holdfast_metanode.commands.merges.placing import place, rename_of
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.comparison import (
    changed_fields,
    is_equivalent,
    is_same,
    listed,
)
from holdfast_metanode.state.namespace.diff import Diff, Difference
from holdfast_metanode.state.namespace.locations import known_paths
from holdfast_proto import namespace_pb2 as ns

_NAMES_MAX = 100_000
"""The most names that one merge compares. This bounds how long the origin's writers wait."""
_RENAME_ROUNDS = 3
"""The number of passes over the renames, since one may depend on another that frees its path."""
_RENAMES, _DELETIONS, _PUTS = b"R", b"D", b"P"
"""The key prefixes of the plan's queues of paths."""
_Phase = ns.MergeProgress


class Merger:
    """Takes one step. Each phase is a generator that yields wherever the step may end."""

    def __init__(self, step: Step) -> None:
        self._step, self._progress = step, step.progress
        self._origin, self._base, self._clone = step.origin, step.base, step.clone
        self._conflict = step.conflict

    def run(self) -> None:
        """Runs the phases until the step reaches its work limit, or only `SWITCH` is left."""
        progress = self._progress
        phases: dict[int, Callable[[], Iterator[None]]] = {
            _Phase.FIND_RENAMES: self._find_changes,
            _Phase.RENAME: self._repeat_renames,
            _Phase.FIND_CHANGES: self._find_changes,
            _Phase.DELETE: self._apply_deletions,
            _Phase.PUT: self._apply_puts,
            _Phase.AUDIT: partial(audit_changes, self._step),
        }
        while progress.phase != _Phase.SWITCH:
            for _ in phases[progress.phase]():
                if self._step.is_over:
                    return
            progress.phase, progress.cursor = self._next_phase(), b""

    def _next_phase(self) -> _Phase.Phase.ValueType:
        progress = self._progress
        if progress.phase == _Phase.FIND_RENAMES and not progress.renames:
            return _Phase.DELETE
        if progress.phase == _Phase.RENAME:
            progress.rename_rounds += 1
            progress.names = progress.differences = 0
            if progress.renames and progress.rename_rounds < _RENAME_ROUNDS:
                return _Phase.RENAME
        return _Phase.Phase.values()[progress.phase + 1]

    def _queue(self, name: bytes) -> bytes:
        """Returns the key of a queue. The trees are compared again after the renames, and that
        comparison uses new queues in place of the first ones."""
        return name + (b"2" if self._progress.rename_rounds else b"1")

    # ------------------------------------------------------------------------ planning

    def _find_changes(self) -> Iterator[None]:
        step, progress = self._step, self._progress
        self._base.save()
        layers, is_first = (progress.base_layer, progress.source_layer), not progress.rename_rounds
        diff = Diff(step.writer, self._clone.volume, layers, step.selection, finds_renames=is_first)
        counted, guard = 0, DatasetGuard(step)
        for position, change in diff.walk(progress.cursor):
            progress.cursor, progress.names = position, progress.names + 1
            if diff.left_behind is not None:
                self._check_left_behind(*diff.left_behind)
            if change is not None:
                if is_first:
                    guard.check(change)
                self._plan(change)
            if progress.differences > MERGED_CHANGES_MAX or progress.names > _NAMES_MAX:
                what = f"more than {MERGED_CHANGES_MAX} changes"
                if progress.names > _NAMES_MAX:
                    what = f"more than {_NAMES_MAX} names to compare"
                raise FailedPrecondition(
                    f"clone {self._clone.volume.name!r} has {what}, which is the limit of one "
                    "merge: merge it in parts, by naming paths"
                )
            step.batch.other_work += diff.work - counted
            counted = diff.work
            yield

    def _check_left_behind(self, old: bytes, new: bytes) -> None:
        """Raises if the clone renamed `old` to `new`, and the merge selects only `old`. Such a
        merge would delete the file from the origin."""
        if self._origin.may_list_in_clone(new):
            raise FailedPrecondition(
                f"{shortened(old.decode())} was renamed to {shortened(new.decode())} in the clone: "
                "name both paths"
            )

    def _plan(self, change: Difference) -> None:
        """Queues a change, so that children are deleted before their directory and put after it."""
        self._progress.differences += 1
        number = self._progress.differences
        if change.is_renamed:
            self._progress.renames += 1
            self._step.plan(_RENAMES, number.to_bytes(4), change.path)
        elif change.after is None:
            self._step.plan(self._queue(_DELETIONS), (2**32 - number).to_bytes(4), change.path)
        else:
            self._step.plan(self._queue(_PUTS), number.to_bytes(4), change.path)

    # ------------------------------------------------------------------------ renames

    def _repeat_renames(self) -> Iterator[None]:
        for key, path in self._step.planned(_RENAMES):
            after = self._clone.find(path)
            source = next(known_paths(self._base.tree, after.number, self._clone), None)
            waits = any(map(self._is_about_to_move, _directories(path)))
            if source is not None and not waits and self._rename(source, after):
                self._step.plan(_RENAMES, key, None)
                self._progress.renames -= 1
            yield

    def _is_about_to_move(self, directory: bytes) -> bool:
        number = self._base.tree.directory(directory)
        if number is None or number == self._clone.directory(directory):
            return False
        return self._clone.rows.get(inode_key(number)) is not None

    def _rename(self, source: bytes, after: Node) -> bool:
        """Repeats a rename in the base and the origin. Returns False if it cannot be repeated."""
        base, origin, path = self._base.tree, self._origin.tree, after.path
        if not _is_free(base, path) or (source.endswith(b"/") and path.startswith(source)):
            return False
        is_deleted = not self._is_in_origin(base.find(source))
        parent = split(path)[0]
        has_same_parents = origin.deepest_directory(parent)[0] >= base.deepest_directory(parent)[0]
        if not _is_free(origin, path) or not (is_deleted or has_same_parents):
            return False
        self._origin.require(path, Action.CREATE)
        if is_deleted and self._conflict(path, "renamed in the clone, and gone from the origin"):
            return False
        try:
            names.rename(self._base, rename_of(source, path))
        except InvalidArgument:  # The path is valid only as an S3 key.
            return False
        if not is_deleted:
            self._origin.rename(source, after)
        return True

    def _is_in_origin(self, node: Node) -> bool:
        """Returns whether the origin has the same file at `node`'s path, modified or not."""
        origin = self._origin.tree
        if (found := origin.exact(node.path)) is None:
            return False
        # Such a node came from the clone in an earlier merge, so its number differs in the origin.
        if node.number > self._clone.volume.origin_inode_last:
            return node.path.endswith(b"/") or is_equivalent(found, node)
        return found.number == node.number or origin.rows.get(inode_key(node.number)) is None

    # ------------------------------------------------------------------------ paths

    def _apply_deletions(self) -> Iterator[None]:
        for _, path in self._step.planned(self._queue(_DELETIONS)):
            self._delete(Difference(path, listed(self._base.tree.exact(path)), None))
            if not self._step.selection.is_everything:
                self._base.remove(path)
            yield

    def _apply_puts(self) -> Iterator[None]:
        for _, path in self._step.planned(self._queue(_PUTS)):
            after = self._clone.find(path)
            self._put(Difference(path, listed(self._base.tree.exact(path)), after), after)
            if not self._step.selection.is_everything:
                place(self._base, after)
            yield

    def _applies(self, change: Difference, found: Node | None) -> bool:
        """Returns whether to apply the clone's change. `found` is the origin's node at its path."""
        path, before, after, _ = change
        if is_equivalent(found, before):
            return True
        if is_same(before, after) or is_equivalent(found, after):
            return False
        if before is None:
            return self._conflict(path, "added on both sides")
        if after is None:
            return self._conflict(path, "deleted in the clone, and changed in the origin")
        if found is None:
            return self._conflict(path, "changed in the clone, and gone from the origin")
        return self._conflict(path, "changed on both sides")

    def _delete(self, change: Difference) -> None:
        origin, path = self._origin, change.path
        origin.require(path, Action.DELETE_CURRENT)
        found = listed(origin.tree.exact(path))
        if found is None or not self._applies(change, found):
            return
        if not (path.endswith(b"/") and found.inode.size) or self._clone.directory(path):
            origin.delete(found)
            return
        has_conflict_below = self._progress.last_conflict.startswith(path)
        if has_conflict_below and self._step.command.request.prefer != ns.MergeRequest.CLONE:
            return
        if self._conflict(path, "deleted in the clone, and added to in the origin"):
            origin.delete(found, recursive=True)

    def _put(self, change: Difference, after: Node) -> None:
        self._origin.require(change.path, Action.WRITE if change.before else Action.CREATE)
        found = self._origin.tree.exact(change.path)
        if not self._applies(change, listed(found)):
            return
        if found and change.before and _keeps_inode(change.before, after, found):
            self._origin.set_attributes(found, after)
        elif found or self._make_way(change.path):
            self._origin.put(after)

    def _make_way(self, path: bytes) -> bool:
        """Creates the missing parents of a new path in the origin, and deletes what is in the way.
        Returns False if that causes a conflict that the clone does not win."""
        origin = self._origin
        existing = origin.tree.deepest_directory(split(path)[0])[0]
        missing = [it for it in _directories(path) if len(it) > len(existing)]
        first = (*missing, path)[0]
        if (other := origin.tree.exact(_twin(first))) and not self._clone.exact(other.path):
            if not self._conflict(first, "a file on one side, and a directory on the other"):
                return False
            origin.delete(other, recursive=other.path.endswith(b"/"))
        for directory in missing:
            kept, before = listed(self._clone.exact(directory)), self._base.tree.exact(directory)
            was_deleted = kept and before and not before.inode.implicit
            reason = "added to in the clone, and gone from the origin"
            if was_deleted and not self._conflict(directory, reason):
                return False
            if kept and origin.may_create(directory):
                origin.put(kept)
        return True


def _keeps_inode(before: Node, after: Node, found: Node) -> bool:
    """Returns whether the origin's inode can be updated in place: only attributes have changed, and
    the file has no other hard link."""
    is_single = found.inode.kind == FILE and found.inode.links == after.inode.links == 1
    fields = changed_fields(before.inode, after.inode)
    return is_single and not {"kind", "content"} & {*fields} and is_equivalent(found, before)


def _directories(path: bytes) -> list[bytes]:
    return list(accumulate(name + b"/" for name in split(path)[0].split(b"/")[:-1]))


def _twin(path: bytes) -> bytes:
    """Returns `path` with its final "/" added or removed. A mount can show only one of the two."""
    return path[:-1] if path.endswith(b"/") else path + b"/"


def _is_free(tree: Tree, path: bytes) -> bool:
    """Returns whether a path can be made without replacing or hiding anything."""
    existing = tree.deepest_directory(split(path)[0])[0]
    first = path[: path.find(b"/", len(existing)) + 1 or None]
    return not (tree.exact(first) or tree.exact(_twin(first)))
