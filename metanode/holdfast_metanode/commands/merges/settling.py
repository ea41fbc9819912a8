"""Settles what both sides have changed, as far as that loses nothing.

The invariant: each change of either side is applied, or its path is reported as a conflict.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.namespace.entries import scan_entries
from holdfast_kvstore.namespace.tree import FILE, Node, split
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.objects.units import repository_of
from holdfast_metanode.commands.merges.changes import ADDED_TWICE, CHANGED_TWICE, Changes
from holdfast_metanode.commands.merges.contests import followed
from holdfast_metanode.commands.merges.moves import Moves
from holdfast_metanode.commands.merges.placing import combined_attributes
from holdfast_metanode.commands.merges.plan import Table
from holdfast_metanode.commands.merges.renames import RENAMED_AND_GONE
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.comparison import (
    has_same_attributes,
    is_equivalent,
    is_known_equal,
    is_same,
    listed,
)
from holdfast_metanode.state.namespace.diff import Difference
from holdfast_proto import namespace_pb2 as ns

_Answer = ns.MergeAnswer
_FOLLOWED_MAX = 200
"""The most files that are examined to find out whether one move takes place."""


class SettlingChanges(Changes):
    """Follows moves, keeps units whole, and applies the client's answers."""

    def __init__(self, step: Step, moves: Moves) -> None:
        super().__init__(step)
        self._plan, self._moves = step.plan, moves
        self._without_caches: set[bytes] = set()

    def _enters_base(self, path: bytes) -> bool:
        # If a pull has left the clone its own branches, a later merge must still see a contest.
        # Otherwise it would replace the origin's branches by them.
        repository = repository_of(path)
        if self._step.sides.is_pull and repository and self._plan.get(Table.KEPT, repository):
            return self._plan.answer(repository).verdict == _Answer.TAKE
        return super()._enters_base(path)

    def _is_kept(self, path: bytes) -> bool:
        """Returns whether a path was settled with its unit, or with the move that led to it."""
        repository = repository_of(path)
        if not self._plan.get(Table.KEPT, repository or path):
            return False
        is_open = repository and self._plan.answer(repository).verdict == _Answer.CONFLICT
        reason = "a git repository whose two histories cannot be combined"
        if repository and is_open and self._conflict(repository, reason):
            raise FailedPrecondition(
                f"{shortened(repository.decode())} is {reason}, and preferring the "
                f"{self._step.names['source']} would lose commits: exclude it, and use `git fetch`"
            )
        return True

    def _applies(self, change: Difference, found: Node | None) -> bool:
        """A file that one side has only written again gives way to the other side's deletion."""
        path, before, after, _ = change
        if before and (survivor := found or after) and not (found and after):
            answer = self._plan.answer(path)
            is_equal = answer.verdict in (_Answer.KEEP, _Answer.TAKE) and not answer.moved_to
            is_equal = is_equal or is_known_equal(before, survivor)
            if is_equal and has_same_attributes(before, survivor):
                return after is None
        return super()._applies(change, found)

    # ------------------------------------------------------------------------ deletions

    def _delete(self, change: Difference) -> None:
        path, before = change.path, change.before
        if self._is_kept(path) or before is None:
            return
        if self._target.tree.exact(path) is None:
            self._delete_missing(before)
        elif not self._stays(before):
            self._drop_caches(path if path.endswith(b"/") else split(path)[0])
            if not (self._holds_excluded(path) or self._moves_with_edits(before)):
                super()._delete(change)

    def _moves_with_edits(self, before: Node) -> bool:
        """Moves a file that the target has edited to where the client has found it in the source.
        Returns whether it could."""
        step, target, answer = self._step, self._target, self._plan.answer(before.path)
        after = self._source.exact(answer.moved_to.encode()) if answer.moved_to else None
        found = target.tree.exact(before.path)
        if not (after and found) or answer.verdict != _Answer.WRITE or found.inode.links > 1:
            return False
        result = combined_attributes(before, after, found)
        is_free = not target.tree.exact(after.path) and self._replaced_by(after) == []
        if not (result and is_free and step.selection.includes(after.path)):
            return False
        if self._moves.in_target(before):  # The file that has the name now is another one.
            return False
        target.require(before.path, Action.DELETE_CURRENT)
        self._make_way(after.path)
        target.write(after.path, answer, result)
        target.delete(found)
        self._plan.put(Table.KEPT, after.path)
        step.outcome.combined.append(after.path.decode())
        step.overwrites(before.path)
        return True

    def _delete_missing(self, before: Node) -> None:
        """Neither side has the path, which is a conflict unless both have done the same with it."""
        path, step = before.path, self._step
        theirs, ours = self._moves.in_target(before), self._moves.in_source(before)
        if ours and theirs and ours.path == theirs.path:
            return
        if ours:
            wins = self._conflict(ours.path, RENAMED_AND_GONE)
            if not wins:
                self._plan.put(Table.KEPT, ours.path)
        elif theirs:
            wins = self._conflict(path, "deleted in the {source}, and moved in the {target}")
        elif step.progress.has_unknown_moves:
            wins = self._conflict(path, "deleted in the {source}, and gone from the {target}")
        else:
            return
        if step.does_clone_win:
            step.overwrites(path)
        if wins and theirs and listed(theirs) and not self._source.exact(theirs.path):
            self._target.require(theirs.path, Action.DELETE_CURRENT)
            self._conflict(theirs.path, "moved here in the {target}, but not in the {source}")
            if not (theirs.path.endswith(b"/") and theirs.inode.size):
                self._target.delete(theirs)

    def _drop_caches(self, directory: bytes) -> None:
        """Deletes the caches of a directory that the source has deleted, so that it can go too."""
        if directory in self._without_caches or self._source.directory(directory):
            return
        self._without_caches.add(directory)
        for name in self._step.options.caches:
            path = directory + name.encode()
            found = self._target.tree.exact(path + b"/") or self._target.tree.exact(path)
            if found and self._step.sides.selection.includes(found.path):
                self._target.delete(found, recursive=found.path.endswith(b"/"))

    def _holds_excluded(self, path: bytes) -> bool:
        if not self._plan.get(Table.ABOVE_EXCLUDED, path):
            return False
        found = self._target.tree.exact(path)
        return found is not None and found.inode.size > 0

    # ------------------------------------------------------------------------ moves that lose

    def _stays(self, before: Node) -> bool:
        """Returns whether the target keeps a file, because the source has moved it to a path whose
        conflict the target wins. That path can depend on further moves, as in a swap."""
        if not self._step.target_wins:
            return False
        pending, seen = [before], {before.path}
        while pending:
            moved = self._moves.in_source(pending.pop())
            if moved is None or moved.path in seen:
                continue
            seen.add(moved.path)
            replaced = self._replaced_by(moved)
            if replaced is None or len(seen) + len(pending) + len(replaced) > _FOLLOWED_MAX:
                self._conflict(before.path, "moved in the {source} to a path that has a conflict")
                return True
            pending += replaced
        return False

    def _replaced_by(self, after: Node) -> list[Node] | None:
        """Returns the nodes that must go for a put to take place, or None if it has a conflict."""
        target, path = self._target, after.path
        found = listed(target.tree.exact(path))
        if is_equivalent(found, listed(after)):
            return []
        if self._plan.get(Table.KEPT, path) or not self._is_untouched(path, found):
            return None
        missing = target.missing_directories(path)
        if any(self._missing_directory(it)[1] for it in missing):
            return None
        other = found or self._twin_in_the_way((*missing, path)[0])
        nodes = list(islice(self._subtree(other), _FOLLOWED_MAX)) if other else []
        return nodes if all(self._is_untouched(it.path, listed(it)) for it in nodes) else None

    def _is_untouched(self, path: bytes, found: Node | None) -> bool:
        return is_equivalent(found, listed(self._base.tree.exact(path)))

    def _subtree(self, node: Node) -> Iterator[Node]:
        yield node
        tree = self._target.tree
        is_directory = node.path.endswith(b"/")
        for name, number in scan_entries(tree.rows, node.number, b"") if is_directory else ():
            if number:
                yield from self._subtree(Node(node.path + name, number, tree.inode(number)))

    # ------------------------------------------------------------------------ puts

    def _put(self, change: Difference, after: Node) -> None:
        path, before = change.path, change.before
        if self._is_kept(path):
            return
        found = listed(self._target.tree.exact(path))
        if before and not found and after.inode.kind == FILE:
            found = followed(self._step, self._moves, before)
        if found and (found.path != path or not is_equivalent(found, before)):
            self._combine(before, after, found)
        elif not (found and before and not is_known_equal(before, after) and self._stays(before)):
            super()._put(change, after)

    def _combine(self, before: Node | None, after: Node, found: Node) -> None:
        """Merges the content and each attribute on its own. Both sides have changed the file."""
        step, target = self._step, self._target
        target.require(after.path, Action.WRITE if before else Action.CREATE, found.path)
        if is_same(before, after) or is_equivalent(found, after):
            return
        answer = self._content(before, after, found)
        result = combined_attributes(before, after, found)
        if answer.verdict == _Answer.CONFLICT or result is None:
            if found.path != after.path:
                self._conflict(found.path, "moved here in the {target}, and changed on both sides")
            if not self._conflict(after.path, CHANGED_TWICE if before else ADDED_TWICE):
                return
            answer, result = _Answer(verdict=_Answer.TAKE), after
        elif answer.verdict == _Answer.KEEP and has_same_attributes(result, found):
            return
        else:
            step.outcome.combined.append(found.path.decode())
        if not step.sides.is_pull:
            step.overwrites(found.path)
        if answer.verdict == _Answer.WRITE:
            target.write(found.path, answer, result)
        elif answer.verdict == _Answer.TAKE:
            target.put(result, found.path)
        else:
            target.change_attributes(found, result)

    def _content(self, before: Node | None, after: Node, found: Node) -> ns.MergeAnswer:
        if is_known_equal(after, found) or is_known_equal(before, after):
            return _Answer(verdict=_Answer.KEEP)
        if is_known_equal(before, found):
            return _Answer(verdict=_Answer.TAKE)
        answer = self._plan.answer(after.path)
        is_linked = max(after.inode.links, found.inode.links) > 1
        return _Answer() if is_linked and answer.verdict == _Answer.WRITE else answer
