"""Runs the phases of a merge, and plans what it does to the target.

It first repeats the source's renames in both the target and the base. A file that the target has
changed thus keeps that change under its new name. It then compares the base with the source by
path. A rename that could not be repeated shows up there as deletions and additions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.objects.limits import MERGED_CHANGES_MAX
from holdfast_kvstore.objects.names import shortened
from holdfast_metanode.commands.merges import staging
from holdfast_metanode.commands.merges.audit import audit_changes
from holdfast_metanode.commands.merges.changes import Changes
from holdfast_metanode.commands.merges.contests import Contests
from holdfast_metanode.commands.merges.datasets import DatasetGuard
from holdfast_metanode.commands.merges.moves import Moves
from holdfast_metanode.commands.merges.plan import DELETIONS, PUTS, RENAMES
from holdfast_metanode.commands.merges.renames import Renames
from holdfast_metanode.commands.merges.review import check_review
from holdfast_metanode.commands.merges.settling import SettlingChanges
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.diff import Difference
from holdfast_proto import namespace_pb2 as ns

_LIMITS = MERGED_CHANGES_MAX, 4 * MERGED_CHANGES_MAX
"""The most changes and names of one merge. They bound how long the target's writers wait."""
_LIMITS_AT_LEVEL_10 = 10_000, 100_000
_RENAME_ROUNDS = 3
"""The number of passes over the renames, since one may depend on another that frees its path."""
_Phase = ns.MergeProgress


class Merger:
    """Takes one step. Each phase is a generator that yields wherever the step may end."""

    def __init__(self, step: Step) -> None:
        self._step, self._progress = step, step.progress
        moves = Moves(step)
        self._contests = Contests(step, moves)
        changes = SettlingChanges(step, moves) if step.progress.settles else Changes(step)
        phases: dict[_Phase.Phase.ValueType, Callable[[], Iterator[None]]] = {
            _Phase.FIND_RENAMES: self._find_changes,
            _Phase.RENAME: Renames(step).repeat,
            _Phase.FIND_CHANGES: self._find_changes,
            _Phase.FIND_TARGET_MOVES: moves.find_in_target,
            _Phase.FIND_SOURCE_MOVES: moves.find_in_source,
            _Phase.ASK: self._contests.ask,
            _Phase.FORCE: self._contests.apply_forced,
            _Phase.DELETE: changes.apply_deletions,
            _Phase.PUT: changes.apply_puts,
            _Phase.REVIEW: partial(check_review, step),
            _Phase.AUDIT: partial(audit_changes, step),
            _Phase.LOG: partial(staging.copy_log, step),
        }
        settles = step.progress.settles
        self._phases = {it: run for it, run in phases.items() if settles or it < _Phase.SWITCH}

    def run(self) -> None:
        """Runs the phases until the step reaches its work limit, or only `SWITCH` is left."""
        progress = self._progress
        while progress.phase != _Phase.SWITCH:
            for _ in self._phases[progress.phase]():
                if self._step.is_over:
                    return
            progress.phase, progress.cursor = self._next_phase(), b""

    def _next_phase(self) -> _Phase.Phase.ValueType:
        progress, order = self._progress, [*self._phases, _Phase.SWITCH]
        if progress.settles:
            progress.names = 0
        if progress.phase == _Phase.FIND_RENAMES and not progress.renames:
            return order[order.index(_Phase.FIND_CHANGES) + 1]
        if progress.phase == _Phase.RENAME:
            progress.rename_rounds += 1
            progress.names = progress.differences = 0
            if progress.renames and progress.rename_rounds < _RENAME_ROUNDS:
                return _Phase.RENAME
        return order[order.index(progress.phase) + 1]

    def _find_changes(self) -> Iterator[None]:
        step, progress = self._step, self._progress
        is_first = not progress.rename_rounds
        diff = step.diff(
            progress.clone_layer,
            step.selection,
            finds_renames=is_first,
            sees_backups=progress.settles,
        )
        counted, guard = 0, DatasetGuard(step)
        for position, change in diff.walk(progress.cursor):
            progress.cursor, progress.names = position, progress.names + 1
            if diff.left_behind is not None:
                self._check_left_behind(*diff.left_behind)
            if diff.brought_in is not None and progress.settles and step.target_wins:
                self._check_brought_in(*diff.brought_in)
            while diff.skipped and is_first:
                step.outcome.excluded.append(diff.skipped.pop().decode())
            if change is not None:
                if is_first:
                    guard.check(change)
                self._plan(change)
            self._check_size()
            step.batch.other_work += diff.work - counted
            counted = diff.work
            yield

    def _check_size(self) -> None:
        progress = self._progress
        changes_max, names_max = _LIMITS if progress.settles else _LIMITS_AT_LEVEL_10
        if progress.differences > changes_max or progress.names > names_max:
            what = f"more than {changes_max} changes"
            if progress.names > names_max:
                what = f"more than {names_max} names to compare"
            raise FailedPrecondition(
                f"{self._step.names['source']} {self._step.source.volume.name!r} has {what}, which "
                "is the limit of one merge: merge it in parts, by naming paths"
            )

    def _check_left_behind(self, old: bytes, new: bytes) -> None:
        """Raises if the source renamed `old` to `new`, and the merge selects only `old`. Such a
        merge would delete the file from the target."""
        step, advice = self._step, "name both paths"
        if step.selection.skips(new):
            advice = "its new path is excluded, so exclude both paths or neither"
        if step.target.may_list_in_source(new):
            raise FailedPrecondition(
                f"{shortened(old.decode())} was renamed to {shortened(new.decode())} in the "
                f"{step.names['source']}: {advice}"
            )

    def _check_brought_in(self, old: bytes, new: bytes) -> None:
        """Raises if the merge selects only `new`, where the target may win. The deletion of `old`
        would then be left for a later merge, which would take the file's last copy."""
        step = self._step
        if step.target.may_list_in_source(old) and not step.selection.skips(old):
            raise FailedPrecondition(
                f"{shortened(old.decode())} was renamed to {shortened(new.decode())} in the "
                f"{step.names['source']}: name both paths"
            )

    def _plan(self, change: Difference) -> None:
        """Queues a change, so that children are deleted before their directory and put after it."""
        progress, plan = self._progress, self._step.plan
        number = progress.differences = progress.differences + 1
        if change.is_renamed:
            progress.renames += 1
            plan.add(RENAMES, number.to_bytes(4), change.path)
        elif change.after is None:
            plan.add(plan.current(DELETIONS), (2**32 - number).to_bytes(4), change.path)
        else:
            plan.add(plan.current(PUTS), number.to_bytes(4), change.path)
        if progress.settles and (progress.rename_rounds or not progress.renames):
            self._contests.note(change, number)
