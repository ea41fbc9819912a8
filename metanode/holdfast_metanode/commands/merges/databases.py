"""A SQLite database and the files beside it, which must come from one side together."""

from __future__ import annotations

from typing import NamedTuple

from holdfast_kvstore.namespace.tree import Node
from holdfast_kvstore.objects.units import JOURNALS, SIDECARS, database_of
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.comparison import is_equivalent

Files = list[Node | None]


class Database(NamedTuple):
    """The paths of a database and its sidecars, and what each tree has there."""

    paths: list[bytes]
    base: Files
    source: Files
    target: Files

    @classmethod
    def at(cls, step: Step, path: bytes) -> Database | None:
        """Returns the database that a path belongs to, if some tree has it and a sidecar."""
        if path.endswith(b"/"):
            return None
        paths = [database_of(path) + suffix for suffix in (b"", *SIDECARS)]
        trees = step.base.tree, step.source, step.target.tree
        base, source, target = found = [[tree.exact(it) for it in paths] for tree in trees]
        is_unit = any(it[0] for it in found) and any(any(it[1:]) for it in found)
        return cls(paths, base, source, target) if is_unit else None

    @property
    def is_target_untouched(self) -> bool:
        return all(map(is_equivalent, self.base, self.target))


def has_same_rows(first: Files, second: Files) -> bool:
    """Compares the files that hold content. A mere reader leaves the others behind."""
    return all(map(is_equivalent, _content(first), _content(second)))


def _content(files: Files) -> Files:
    database, *journals = files[: 1 + len(JOURNALS)]
    return [database, *(it if it and it.inode.size else None for it in journals)]
