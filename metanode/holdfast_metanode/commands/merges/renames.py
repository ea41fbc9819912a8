"""Repeats the source's renames in the base and the target."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.namespace import names
from holdfast_kvstore.namespace.tree import Node, Tree, inode_key, split
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import directories_above
from holdfast_kvstore.objects.units import repository_of
from holdfast_metanode.commands.merges.databases import Database
from holdfast_metanode.commands.merges.placing import rename_of, twin_of
from holdfast_metanode.commands.merges.plan import RENAMES, Table
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.comparison import is_equivalent
from holdfast_metanode.state.namespace.locations import known_paths

RENAMED_AND_GONE = "renamed in the {source}, and gone from the {target}"


class Renames:
    """One pass over the renames that are still to be repeated."""

    def __init__(self, step: Step) -> None:
        self._step = step
        self._base, self._source, self._target = step.base.tree, step.source, step.target.tree

    def repeat(self) -> Iterator[None]:
        step = self._step
        for key, path in step.plan.items(RENAMES):
            after = self._source.find(path)
            old = next(known_paths(self._base, after.number, self._source), None)
            waits = any(map(self._is_about_to_move, directories_above(path)))
            if old is not None and not waits and self._rename(old, after):
                step.plan.add(RENAMES, key, None)
                step.progress.renames -= 1
            yield

    def _is_about_to_move(self, directory: bytes) -> bool:
        number = self._base.directory(directory)
        if number is None or number == self._source.directory(directory):
            return False
        return self._source.rows.get(inode_key(number)) is not None

    def _rename(self, old: bytes, after: Node) -> bool:
        """Repeats a rename in the base and the target. Returns False if it cannot be repeated."""
        step, base, target, path = self._step, self._base, self._target, after.path
        if not _is_free(base, path) or (old.endswith(b"/") and path.startswith(old)):
            return False
        if step.progress.settles and self._would_split_unit(old, path):
            return False
        is_deleted = not self._is_in_target(before := base.find(old))
        is_unknown = step.progress.settles and before.number > step.clone.origin_inode_last
        if is_deleted and is_unknown and target.exact(old):
            return False  # Only its content can tell whether the target has edited the same file.
        parent = split(path)[0]
        has_same_parents = target.deepest_directory(parent)[0] >= base.deepest_directory(parent)[0]
        if not _is_free(target, path) or not (is_deleted or has_same_parents):
            return False
        step.target.require(path, Action.CREATE)
        if is_deleted and step.conflict(path, RENAMED_AND_GONE):
            return False
        try:
            names.rename(step.base, rename_of(old, path))
        except InvalidArgument:  # The path is valid only as an S3 key.
            return False
        if not is_deleted:
            step.target.rename(old, after)
        if step.options.HasField("reviewed_position"):
            step.plan.put(
                Table.FORMER_PATHS, path, step.plan.mapped(Table.FORMER_PATHS, old) or old
            )
        return True

    def _would_split_unit(self, old: bytes, new: bytes) -> bool:
        """Returns whether a rename touches a unit that must be judged as a whole."""
        if any(repository_of(it) not in (None, it) for it in (old, new)):
            return True
        database = Database.at(self._step, old)
        return database is not None and not database.is_target_untouched

    def _is_in_target(self, node: Node) -> bool:
        """Returns whether the target has the same file at `node`'s path, modified or not."""
        if (found := self._target.exact(node.path)) is None:
            return False
        # Such a node crossed over in an earlier merge, so each side has its own number for it.
        if node.number > self._step.clone.origin_inode_last:
            return node.path.endswith(b"/") or is_equivalent(found, node)
        return found.number == node.number or self._target.rows.get(inode_key(node.number)) is None


def _is_free(tree: Tree, path: bytes) -> bool:
    """Returns whether a path can be made without replacing or hiding anything."""
    existing = tree.deepest_directory(split(path)[0])[0]
    first = path[: path.find(b"/", len(existing)) + 1 or None]
    return not (tree.exact(first) or tree.exact(twin_of(first)))
