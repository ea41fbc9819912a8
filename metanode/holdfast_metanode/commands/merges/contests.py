"""Prepares what both sides have changed: it settles databases, and asks the client about the rest.

The client reads the merge's three trees, which do not change while the merge waits for it.
"""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.namespace.tree import FILE, Node, split
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.limits import SEARCHED_CHANGES_MAX
from holdfast_kvstore.objects.names import directories_above, shortened
from holdfast_kvstore.objects.units import SIDECARS, database_of, repository_of
from holdfast_metanode.commands.merges.databases import Database, has_same_rows
from holdfast_metanode.commands.merges.moves import Moves
from holdfast_metanode.commands.merges.placing import twin_of
from holdfast_metanode.commands.merges.plan import CONTESTED, FORCED, Table
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.comparison import (
    is_equivalent,
    is_known_equal,
    is_same,
    listed,
)
from holdfast_metanode.state.namespace.diff import Difference
from holdfast_metanode.state.namespace.locks import Locks
from holdfast_proto import namespace_pb2 as ns

_QUESTIONS_MAX = 100


class Contests:
    """The part of one step that deals with contested paths."""

    def __init__(self, step: Step, moves: Moves) -> None:
        self._step, self._plan, self._moves = step, step.plan, moves
        self._last_noted = b""

    def note(self, change: Difference, number: int) -> None:
        """Queues a change for `ask`, if the target may have changed its path or its unit."""
        queue, repository = self._plan.current(CONTESTED), repository_of(change.path)
        path = repository or change.path
        if queue + path != self._last_noted and (repository or self._is_contested(change)):
            self._plan.add(queue, number.to_bytes(4), path)
            self._last_noted = queue + path

    def _is_contested(self, change: Difference) -> bool:
        target, path = self._step.target.tree, change.path
        if database_of(path) == path and not (change.before or target.directory(split(path)[0])):
            return False
        found = listed(target.exact(path))
        if change.before and not found:
            self._step.progress.lacks_paths = True
        if path.endswith(b"/"):
            return False
        is_untouched = is_equivalent(found, change.before) and database_of(path) == path
        return not is_untouched or _has_sidecar(self._step, path)

    def ask(self) -> Iterator[None]:
        """Ends the step after each batch of questions. The next step brings the answers."""
        step, questions = self._step, self._step.outcome.questions
        for _, path in self._plan.items(self._plan.current(CONTESTED)):
            if self._plan.get(Table.KEPT, path):
                pass
            elif repository_of(path):
                self._ask_about_repository(path)
            elif (database := Database.at(step, path)) is not None:
                self._settle(database)
            else:
                self._ask_about_file(path)
            step.is_waiting = len(questions) == _QUESTIONS_MAX
            yield
        if questions:
            step.is_waiting = True
            yield

    def _ask_about_repository(self, path: bytes) -> None:
        step = self._step
        # A clone's branches can differ from the origin's although they are those of the base.
        is_pulled = step.sides.is_pull and all(
            it.directory(path) for it in (step.source, step.target.tree)
        )
        if is_pulled or step.has_target_changed(path):
            self._plan.put(Table.KEPT, path)
            step.progress.leaves_paths |= step.sides.is_pull
            self._add_question(path, path)

    def _ask_about_file(self, path: bytes) -> None:
        step = self._step
        before, after = step.base.tree.exact(path), step.source.exact(path)
        found = step.target.tree.exact(path)
        if before and after and not found:
            found = followed(step, self._moves, before)
        nodes = [it for it in (before, after, found) if it]
        if is_same(before, after) or not all(it.inode.kind == FILE for it in nodes):
            return
        pairs = (before, after), (before, found), (after, found)
        if len(nodes) > 1:
            is_open = not any(is_known_equal(*it) for it in pairs)
        else:
            is_open = before is not None and self._may_be_rewritten_elsewhere(before)
        if is_open:
            self._add_question(path, found.path if found else path)

    def _may_be_rewritten_elsewhere(self, before: Node) -> bool:
        """Returns whether a file that both sides lack could be one of their new files."""
        has_new_files = self._plan.has(Table.TARGET_MOVES) or self._plan.has(Table.SOURCE_MOVES)
        is_found = self._moves.in_target(before) or self._moves.in_source(before)
        is_small = self._step.progress.differences <= SEARCHED_CHANGES_MAX
        return has_new_files and is_small and not is_found

    def _add_question(self, path: bytes, target_path: bytes) -> None:
        if self._step.options.takes_questions:
            self._step.outcome.questions.add(path=path.decode(), target_path=target_path.decode())

    def _settle(self, database: Database) -> None:
        paths, base, source, target = database
        has_news = not (has_same_rows(source, base) or has_same_rows(source, target))
        if has_news and database.is_target_untouched:
            self._require_closed(database)
            return  # Its files are merged like any others.
        for path in paths:
            self._plan.put(Table.KEPT, path)
        if has_news and self._may_replace(database):
            self._require_closed(database)
            for path in paths:
                self._plan.force(ns.MergeAnswer(path=path.decode(), verdict=ns.MergeAnswer.TAKE))

    def _may_replace(self, database: Database) -> bool:
        step, (paths, base, _, target) = self._step, database
        # The put at the other end of a move may lose, and the database would then be gone.
        is_moved = step.target_wins and base[0] and self._moves.in_source(base[0])
        if has_same_rows(target, base) and not is_moved:
            return True
        for path in paths if step.does_clone_win else ():
            step.overwrites(path)
        reason = "a database that both sides have changed, in it or in its journal"
        return step.conflict(paths[0], reason)

    def _require_closed(self, database: Database) -> None:
        """A connection that stayed open would delete the new journal when it is closed."""
        step = self._step
        locks = Locks(step.writer, step.sides.target, step.batch.now_ms)
        if any(locks.is_locked(it.number) for it in database.target if it):
            raise FailedPrecondition(
                f"a program has the database {shortened(database.paths[0].decode())} open in the "
                f"{step.names['target']}: stop that program, or exclude the database"
            )

    def apply_forced(self) -> Iterator[None]:
        step, target = self._step, self._step.target
        for _, value in self._plan.items(FORCED):
            answer = ns.MergeAnswer.FromString(value)
            path = answer.path.encode()
            after, found = listed(step.source.exact(path)), listed(target.tree.exact(path))
            if answer.verdict == answer.WRITE:
                self._make_parents(path)
                target.write(path, answer, self._head(path))
            elif after and not is_same(after, found):
                target.require(path, Action.WRITE if found else Action.CREATE)
                self._make_parents(path)
                target.put(after)
            elif found and not after:
                target.require(path, Action.DELETE_CURRENT)
                target.delete(found)
            yield

    def _head(self, path: bytes) -> Node:
        """Returns the file whose owner and mode a new ref gets, so that git can go on with it."""
        return self._step.target.tree.find((repository_of(path) or b"") + b"HEAD")

    def _make_parents(self, path: bytes) -> None:
        step, target = self._step, self._step.target
        for directory in target.missing_directories(path):
            like = step.source.exact(directory) or target.tree.exact(split(directory)[0])
            if (like := listed(like)) and target.may_create(directory):
                target.put(like, directory)


def followed(step: Step, moves: Moves, before: Node) -> Node | None:
    """Returns the file to which a change of `before` applies, if the target has moved it."""
    found = moves.in_target(before)
    if found is None or found.inode.kind != FILE or Database.at(step, found.path):
        return None
    # The source's own change of that path would be applied without regard to this one.
    path, source = found.path, step.source
    has_twin = any(source.exact(twin_of(it)) for it in (*directories_above(path), path))
    is_free = is_same(step.base.tree.exact(path), source.exact(path)) and not has_twin
    return found if is_free else None


def _has_sidecar(step: Step, path: bytes) -> bool:
    return any(step.target.tree.exact(path + suffix) for suffix in SIDECARS)
