"""Refuses merges that would damage a table, a vector index or a git repository."""

from __future__ import annotations

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.objects.units import index_of, repository_of
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.comparison import is_equivalent
from holdfast_metanode.state.namespace.diff import Difference

_TABLE_SUFFIX = b".iceberg"
_ADVICE = "merge other paths, and copy its rows with SQL or a program"


class DatasetGuard:
    """Checks the changes of one step for what can only be merged as a whole, or not at all."""

    def __init__(self, step: Step) -> None:
        self._step = step
        self._checked: set[bytes] = set()

    def check(self, change: Difference) -> None:
        """Raises FailedPrecondition if merging `change` would do damage, regardless of which side
        wins conflicts."""
        for node in filter(None, (change.before, change.after)):
            if node.path.endswith(_TABLE_SUFFIX):
                self._check_table(node.path, change)
            elif index := index_of(node.path):
                self._check_index(index)
            elif self._step.progress.settles and (repository := repository_of(node.path)):
                self._check_whole("git repository", repository)

    def _check_whole(self, kind: str, directory: bytes) -> None:
        if not self._step.sides.selection.includes(directory):
            name = shortened(directory.decode())
            raise FailedPrecondition(f"{kind} {name} can only be merged as a whole")

    def _check_table(self, path: bytes, change: Difference) -> None:
        """Raises unless the change deletes the table. A table cannot be merged, because its Iceberg
        files contain the name of their volume."""
        found, name = self._step.target.tree.exact(path), shortened(path.decode())
        if change.after is not None:
            raise FailedPrecondition(f"{name} is a table, which cannot be merged: {_ADVICE}")
        if found is not None and not is_equivalent(found, change.before):
            source, target = self._step.names["source"], self._step.names["target"]
            raise FailedPrecondition(
                f"table {name} was dropped in the {source}, and changed in the {target}: merge "
                "other paths"
            )

    def _check_index(self, directory: bytes) -> None:
        """Raises if both sides changed a vector index, since one side's updates would be lost."""
        step, name = self._step, shortened(directory.decode())
        if directory in self._checked:
            return
        self._checked.add(directory)
        self._check_whole("vector index", directory)
        exists = step.source.directory(directory) or step.target.tree.directory(directory)
        if exists and step.has_target_changed(directory):
            raise FailedPrecondition(f"vector index {name} has changed on both sides: {_ADVICE}")
