"""The command that takes one step of a merge. Most merges need only one.

Steps are short, so that they do not stall Raft. Readers of the origin see all changes of a merge or
none, and its writers wait from the first step to the last.
"""

from __future__ import annotations

import hashlib

from holdfast_kvstore.errors import ConditionFailed, FailedPrecondition, HoldfastError, NotFound
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import shortened
from holdfast_metanode.commands.files.batch import BUGS, undone_bug
from holdfast_metanode.commands.merges import staging
from holdfast_metanode.commands.merges.merger import Merger
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.volumes.recalls import require_unleased
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.diff_reads import clone_of, state_name
from holdfast_metanode.state.namespace.layers import tree_of
from holdfast_metanode.state.namespace.rows import DELEGATION
from holdfast_metanode.state.namespace.selection import Selection, named
from holdfast_metanode.state.sites.gate import before_change, check_served
from holdfast_metanode.state.sites.residency import check_copy
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns


@declare("merge_volume")
def merge_volume(change: Change, command: records.MergeCommand) -> records.Result:
    """Applies a clone's changes to its origin. The changes are the differences between the clone
    and its base: its state when it was made or last merged. The base then advances.

    An access key that is limited to prefixes merges only the paths that it may list in the clone.
    """
    request, writer = command.request, change.writer
    source, origin, selection = _authorized(change, command)
    digest, change.is_audited = _digest_of(command), False
    if origin.merge.digest != digest:
        if request.is_continued:
            return records.Result(merge=ns.MergeOutcome(state=ns.MergeOutcome.INTERRUPTED))
        _check_may_begin(change, request, source, origin, selection)
    elif not staging.is_valid(writer, origin):
        staging.end(change, origin)
        return records.Result(merge=ns.MergeOutcome(state=ns.MergeOutcome.INTERRUPTED))
    elif origin.merge.phase == ns.MergeProgress.SWITCH:
        staging.hold(change, origin, command.batch.seed)
        before_change(writer, origin, change.now_ms)
    try:
        with writer.savepoint():
            return records.Result(merge=_take_step(change, command, source, origin, selection))
    except (HoldfastError, *BUGS) as error:
        stored = catalog.volume_of_id(writer, origin.id)
        if stored is not None and stored.HasField("merge"):
            staging.end(change, stored)
        if isinstance(error, HoldfastError):
            raise
        raise undone_bug("a merge") from None


def _authorized(
    change: Change, command: records.MergeCommand
) -> tuple[ns.VolumeRecord, ns.VolumeRecord, Selection]:
    """Returns the clone or its snapshot, the origin, and the paths to merge."""
    request, reader = command.request, change.reader
    caller = change.caller_of(command.batch.principal)
    caller.require_volume(request.name)
    source = catalog.get_volume(reader, caller.tenant_number, request.name, request.id)
    rights = caller.rights_in(source.name)
    selection = Selection.of_paths(request.paths).within(rights.prefixes(Action.LIST))
    if not selection.prefixes:
        raise rights.refusal(f"list {named(request.paths)} in {source.name!r}")
    clone = clone_of(reader, source)
    check_served(reader, clone, change.now_ms)
    if (origin := catalog.volume_of_id(reader, clone.origin_id)) is None:
        raise NotFound(f"the origin of clone {clone.name!r} was deleted")
    rights = caller.rights_in(origin.name)
    if not (rights.prefixes(Action.CREATE) or rights.prefixes(Action.DELETE_CURRENT)):
        raise rights.refusal(f"change {named(request.paths)} in the origin of {clone.name!r}")
    if selection.within(rights.prefixes(Action.LIST)).prefixes != selection.prefixes:
        raise rights.refusal(f"list {named(request.paths)} in the origin of {clone.name!r}")
    if origin.is_away:
        raise FailedPrecondition(
            f"the home of volume {origin.name!r} is now site {origin.home!r}, and its clone "
            f"{clone.name!r} is here: move the home back to merge"
        )
    check_copy(reader, clone, origin)
    return source, origin, selection


def _digest_of(command: records.MergeCommand) -> bytes:
    """Returns a digest of the request that is the same for all steps of one merge."""
    same = records.MergeCommand(request=command.request)
    same.batch.principal.CopyFrom(command.batch.principal)
    same.request.client_id, same.request.sequence, same.request.is_continued = b"", 0, False
    return hashlib.blake2b(same.SerializeToString(deterministic=True), digest_size=16).digest()


def _check_may_begin(
    change: Change,
    request: ns.MergeRequest,
    source: ns.VolumeRecord,
    origin: ns.VolumeRecord,
    selection: Selection,
) -> None:
    """Raises unless a merge may begin, and recalls the leases that conflict with it."""
    require_unleased(change, source, [DELEGATION])
    if request.if_state not in ("", state_name(source), state_name(source, request.paths)):
        raise ConditionFailed(
            f"{catalog.full_name(source)!r} is not in the state that was reviewed, or the review "
            "was of other paths: review it again"
        )
    clone = clone_of(change.reader, source)
    if source.position < clone.base_position:
        raise FailedPrecondition(
            f"a later state than {catalog.full_name(source)!r} has been merged, and this merge "
            "would undo that: roll the clone back first, if that is what you want"
        )
    trees = [tree_of(change.reader, it, clone) for it in (source.layer, clone.base_layer)]
    for path in map(str.encode, request.paths):
        visible = list(filter(selection.includes, (path, path + b"/")))
        if visible and not any(tree.exact(it) for tree in trees for it in visible):
            raise NotFound(
                f"{shortened(path.decode())} does not exist in clone {clone.name!r} or its base"
            )
    before_change(change.writer, origin, change.now_ms)
    require_unleased(change, origin)
    staging.check_turn(origin, change.now_ms)


def _take_step(
    change: Change,
    command: records.MergeCommand,
    source: ns.VolumeRecord,
    origin: ns.VolumeRecord,
    selection: Selection,
) -> ns.MergeOutcome:
    is_first = not origin.HasField("merge")
    has_passed_gate = is_first or not origin.home or origin.merge.phase == ns.MergeProgress.SWITCH
    if is_first:
        staging.begin(change, origin, source, _digest_of(command))
    step = Step(change, command, origin, clone_of(change.reader, source), selection)
    Merger(step).run()
    step.save()
    progress, outcome = origin.merge, step.outcome
    if progress.phase != progress.SWITCH or not has_passed_gate:
        staging.hold(change, origin, command.batch.seed)
        return outcome
    outcome.state, outcome.changes = outcome.FINISHED, progress.changes
    if step.is_refused:
        outcome.changes, change.audit_note = 0, "refused=conflicts"
    else:
        staging.check_quotas(change.reader, origin)
        change.audit_note = f"changes={progress.changes}"
        if not command.request.is_dry_run:
            staging.switch(change, origin, step.base.volume, is_whole=selection.is_everything)
    change.is_audited = not command.request.is_dry_run
    staging.end(change, origin)
    return outcome
