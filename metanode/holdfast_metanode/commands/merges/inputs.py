"""Stores what a merge's client has worked out: excluded paths, and answers to questions.

Patterns and file content are evaluated by the client, because the state machine must give the same
result on every member, in bounded time.
"""

from __future__ import annotations

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.limits import MERGE_INPUTS_MAX, MERGED_CHANGES_MAX
from holdfast_kvstore.objects.names import directories_above, encode_file_path, encode_literal
from holdfast_kvstore.objects.units import repository_of
from holdfast_metanode.commands.merges.plan import Table
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.selection import Selection
from holdfast_proto import namespace_pb2 as ns

_CACHES_MAX = 32


def check_request(request: ns.MergeRequest) -> None:
    """Raises InvalidArgument for a request that is too large to reach the log."""
    Selection.of_paths(request.paths)
    given, caches = request.input, request.options.caches
    if len(given.excluded) + len(given.answers) > MERGE_INPUTS_MAX or len(caches) > _CACHES_MAX:
        raise InvalidArgument(f"one step of a merge takes at most {MERGE_INPUTS_MAX} inputs")
    for name in caches:
        if b"/" in encode_file_path(name):
            raise InvalidArgument("a cache is named without its directory")


def drop_defaults(request: ns.MergeRequest) -> None:
    """Lets a merge that asks for nothing new run below level 11, as it does in release 0.4.0."""
    if not (request.options.is_pull or request.HasField("input")):
        request.ClearField("options")


def store_input(step: Step, given: ns.MergeInput) -> None:
    """Adds the input of one step to the plan. Raises InvalidArgument."""
    progress, plan = step.progress, step.plan
    progress.inputs += len(given.excluded) + len(given.answers)
    if progress.inputs > MERGED_CHANGES_MAX:
        raise InvalidArgument(
            f"one merge can exclude or combine {MERGED_CHANGES_MAX} files: exclude their "
            "directories, or merge in parts"
        )
    has_begun = progress.phase != progress.FIND_RENAMES or progress.cursor
    if (given.excluded and has_begun) or (given.answers and progress.phase != progress.ASK):
        raise InvalidArgument("the merge does not take this input now")
    for path in map(encode_literal, given.excluded):
        progress.leaves_paths = True
        plan.put(Table.EXCLUDED, path)
        for directory in directories_above(path):
            plan.put(Table.ABOVE_EXCLUDED, directory)
    for answer in given.answers:
        path = encode_literal(answer.path)
        if answer.moved_to:
            _note_move(step, path, encode_file_path(answer.moved_to))
        if not answer.is_in_repository:
            plan.put(Table.ANSWERS, path, answer.SerializeToString())
        elif plan.get(Table.KEPT, repository_of(path) or b""):
            plan.force(answer)
        else:
            raise InvalidArgument("the merge has not asked about this repository")


def _note_move(step: Step, old: bytes, new: bytes) -> None:
    for table, tree in ((Table.SOURCE_MOVES, step.source), (Table.TARGET_MOVES, step.target.tree)):
        if tree.exact(new) and not tree.exact(old):
            step.plan.put(table, old, new)
