"""Refuses merges that would damage a table or a vector index."""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.objects.names import shortened
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.comparison import is_equivalent
from holdfast_metanode.state.namespace.diff import Diff, Difference
from holdfast_metanode.state.namespace.selection import Selection

_TABLE_SUFFIX = b".iceberg"
_INDEXES = b".vectors/"
_INDEX_NAMES_MAX = 5000
_ADVICE = "merge other paths, and copy its rows with SQL or a program"


class DatasetGuard:
    """Checks the changes of one merge step for tables and vector indexes."""

    def __init__(self, step: Step) -> None:
        self._step = step
        self._checked: set[bytes] = set()

    def check(self, change: Difference) -> None:
        """Raises FailedPrecondition if merging `change` would damage a table or a vector index,
        regardless of which side wins conflicts."""
        for node in filter(None, (change.before, change.after)):
            if node.path.endswith(_TABLE_SUFFIX):
                self._check_table(node.path, change)
            elif node.path.startswith(_INDEXES) and (
                end := node.path.find(b"/", len(_INDEXES)) + 1
            ):
                self._check_index(node.path[:end])

    def _check_table(self, path: bytes, change: Difference) -> None:
        """Raises unless the change deletes the table. A table cannot be merged, because its Iceberg
        files contain the name of their volume."""
        found, name = self._step.origin.tree.exact(path), shortened(path.decode())
        if change.after is not None:
            raise FailedPrecondition(f"{name} is a table, which cannot be merged: {_ADVICE}")
        if found is not None and not is_equivalent(found, change.before):
            raise FailedPrecondition(
                f"table {name} was dropped in the clone, and changed in the origin: merge other "
                "paths"
            )

    def _check_index(self, directory: bytes) -> None:
        """Raises if both sides changed a vector index, since one side's updates would be lost."""
        step, name = self._step, shortened(directory.decode())
        if directory in self._checked:
            return
        self._checked.add(directory)
        if not step.selection.includes(directory):
            raise FailedPrecondition(f"vector index {name} can only be merged as a whole")
        if not (step.clone.directory(directory) or step.origin.tree.directory(directory)):
            return
        layers = step.progress.base_layer, step.progress.staged.layer
        diff = Diff(
            step.writer, step.clone.volume, layers, Selection([directory]), finds_renames=False
        )
        for count, (_, difference) in enumerate(islice(diff.walk(), _INDEX_NAMES_MAX), 1):
            if difference is not None or count == _INDEX_NAMES_MAX:
                raise FailedPrecondition(
                    f"vector index {name} has changed on both sides: {_ADVICE}"
                )
        step.batch.other_work += diff.work
