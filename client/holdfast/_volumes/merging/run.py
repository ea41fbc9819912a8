"""Runs a merge step by step, and gives it the exclusions and the answers that it needs."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import cached_property
from time import monotonic

from holdfast._meta import metadata_methods as methods
from holdfast._volumes.ignores import Ignores
from holdfast._volumes.merging.contents import Contents
from holdfast._volumes.merging.repositories import answer_for_repository
from holdfast._volumes.merging.trees import Trees
from holdfast._volumes.namespace import Namespace
from holdfast.errors import HoldfastError, InvalidArgument, MergeConflict, Unavailable
from holdfast_kvstore.objects.limits import MERGE_INPUTS_MAX
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns

_NAMED_CONFLICTS_MAX = 3
_RETRY_S = 300
"""How long a merge is retried while it waits behind other merges or is interrupted."""
_KEEP_ALIVE_S = 0.5
"""The cluster drops a merge that takes no step for some seconds."""


@dataclass(frozen=True, slots=True)
class MergeReport:
    """The outcome of `Volume.merge`, `pull` or `resolve`."""

    changes: int
    """The number of changes that were made to the origin or, by a pull, to the clone."""
    conflicts: Mapping[str, str] = field(hash=False)
    """The reason for each conflict by its path. The side that was not preferred is overruled."""
    combined: tuple[str, ...] = ()
    """The files that now have changes of both sides."""
    excluded: tuple[str, ...] = ()
    """The files and directories that were left out, although they may hold changes."""
    notes: Mapping[str, str] = field(default_factory=dict, hash=False)
    """What became of each git repository that both sides have changed, by its path."""


class _InterruptedError(Exception):
    """The cluster has dropped the merge, and nothing has changed."""


def run_merge(
    namespace: Namespace, request: ns.MergeRequest, ignores: Ignores, resolved: Sequence[str] = ()
) -> tuple[MergeReport, str]:
    """Returns the report, and the clone's state if all of it is merged. Raises MergeConflict.

    The files in `resolved` are not combined, because the user has done that.
    """
    if request.options.is_pull or ignores.has_patterns:
        namespace.session.require_clone_calls("a pull, or a merge that excludes paths,")
    request.merge_id = os.urandom(16)
    request.options.caches[:] = ignores.caches
    end_s = monotonic() + _RETRY_S
    while True:
        try:
            with ExitStack() as held:
                report, state = _Attempt(namespace, request, ignores, end_s, held).run(resolved)
            break
        except _InterruptedError:
            if monotonic() > end_s:
                raise Unavailable(
                    f"the merge of clone {request.name!r} was interrupted for {_RETRY_S} s, and "
                    "nothing was changed: try again",
                    reason=Reason.NOT_APPLIED,
                ) from None
    if report.conflicts and not request.prefer:
        raise _refusal(request, report.conflicts)
    return report, state


def _refusal(request: ns.MergeRequest, conflicts: Mapping[str, str]) -> MergeConflict:
    count, first = len(conflicts), list(conflicts)[:_NAMED_CONFLICTS_MAX]
    named = "; ".join(f"{shortened(path)} is {conflicts[path]}" for path in first)
    what = "has not taken its origin's changes" if request.options.is_pull else "was not merged"
    return MergeConflict(
        f"clone {request.name!r} {what}, because of {count} conflict{'s' * (count > 1)} "
        f"({named}{'; ...' * (count > len(first))}): edit the files in the clone and mark them as "
        "resolved, or prefer one side",
        conflicts=json.dumps(conflicts),
    )


class _Attempt:
    """One run of a merge from its first step on."""

    def __init__(
        self,
        namespace: Namespace,
        request: ns.MergeRequest,
        ignores: Ignores,
        end_s: float,
        held: ExitStack,
    ) -> None:
        self._namespace, self._request, self._end_s, self._held = namespace, request, end_s, held
        request.is_continued = False
        self._input = ns.MergeInput()
        self._found = ns.MergeOutcome()
        self._notes: dict[str, str] = {}
        self._ignores = ignores
        self._stepped_s = 0.0

    def run(self, resolved: Sequence[str]) -> tuple[MergeReport, str]:
        if self._ignores.has_patterns:
            self._step(is_incomplete=True)
            self._give(self._trees.excluded())
        while (outcome := self._step()).state != outcome.FINISHED:
            if outcome.questions:
                self._give(self._answers(outcome.questions, resolved))
        found = self._found
        conflicts = dict(sorted((it.path, it.reason) for it in found.conflicts))
        combined, excluded = (tuple(sorted({*it})) for it in (found.combined, found.excluded))
        report = MergeReport(outcome.changes, conflicts, combined, excluded, self._notes)
        return report, outcome.source_state

    @cached_property
    def _trees(self) -> Trees:
        return Trees(self._namespace, self._found, self._keep_alive, self._held, self._ignores)

    @cached_property
    def _contents(self) -> Contents:
        return Contents(self._trees)

    def _answers(
        self, questions: Sequence[ns.MergeQuestion], resolved: Sequence[str]
    ) -> Iterator[ns.MergeAnswer]:
        """What the key may not read on both sides gets no answer, and so is a conflict."""
        readable = [it for it in questions if self._trees.may_read(it.path, it.target_path)]
        for directory in (it.path for it in readable if it.path.endswith("/")):
            answers, note = answer_for_repository(self._trees, directory)
            if resolved and answers[-1].verdict == ns.MergeAnswer.CONFLICT:
                raise InvalidArgument(
                    f"the conflict of the git repository {shortened(directory)} cannot be "
                    "marked as resolved: exclude it from the merge, and use `git fetch`"
                )
            self._notes |= {directory: note} if note else {}
            yield from answers
        files = [it for it in readable if not it.path.endswith("/")]
        yield from self._contents.answers(
            [it for it in files if {it.path, it.target_path}.isdisjoint(resolved)]
        )

    def _give(self, inputs: Iterator[str] | Iterator[ns.MergeAnswer]) -> None:
        """Collects input for the next step, and sends it ahead whenever it fills a step."""
        try:
            for each in inputs:
                if isinstance(each, str):
                    self._input.excluded.append(each)
                else:
                    self._input.answers.append(each)
                if len(self._input.excluded) + len(self._input.answers) == MERGE_INPUTS_MAX:
                    self._step(is_incomplete=True)
        except HoldfastError:
            self._input.Clear()
            if self._request.is_continued:  # A read also fails if the merge was dropped.
                self._step(is_incomplete=True)
            raise

    def _keep_alive(self) -> None:
        if monotonic() > self._stepped_s + _KEEP_ALIVE_S:
            self._step(is_incomplete=True)

    def _step(self, *, is_incomplete: bool = False) -> ns.MergeOutcome:
        request, self._input.is_incomplete = self._request, is_incomplete
        request.ClearField("input")
        if self._input.ByteSize():
            request.input.CopyFrom(self._input)
        self._input.Clear()
        try:
            outcome = self._send()
        except HoldfastError:
            request.is_continued = False
            raise
        if outcome.state == outcome.INTERRUPTED:
            raise _InterruptedError
        self._found.MergeFrom(outcome)
        request.is_continued, self._stepped_s = True, monotonic()
        return outcome

    def _send(self) -> ns.MergeOutcome:
        while True:
            try:
                return self._namespace.change(methods.MERGE_VOLUME, self._request)
            except Unavailable as error:  # The merge may have timed out behind other merges.
                if error.reason is not Reason.NOT_APPLIED or monotonic() > self._end_s:
                    raise
