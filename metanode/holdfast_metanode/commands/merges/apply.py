"""The command that takes one step of a merge. Most merges need only one.

Steps are short, so that they do not stall Raft. Readers of the target see all changes of a merge or
none, and its writers wait from the first step to the last.
"""

from __future__ import annotations

import hashlib

from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.commands.files.batch import BUGS, undone_bug
from holdfast_metanode.commands.merges import staging
from holdfast_metanode.commands.merges.inputs import store_input
from holdfast_metanode.commands.merges.merger import Merger
from holdfast_metanode.commands.merges.sides import Sides, authorized, check_may_begin
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.sites.gate import before_change
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns


@declare("merge_volume")
def merge_volume(change: Change, command: records.MergeCommand) -> records.Result:
    """Applies a clone's changes to its origin or, in a pull, the origin's to the clone. The changes
    are the differences from the base: the last state that both have shared. The base then advances.

    An access key that is limited to prefixes merges only the paths that it may list in the clone.
    """
    request, writer = command.request, change.writer
    sides = authorized(change, command)
    target, digest, change.is_audited = sides.target, _digest_of(command), False
    if target.merge.digest != digest:
        if request.is_continued:
            return records.Result(merge=ns.MergeOutcome(state=ns.MergeOutcome.INTERRUPTED))
        check_may_begin(change, command, sides)
        staging.check_turn(target, change.now_ms)
    elif not staging.is_valid(writer, sides):
        staging.end(change, target)
        return records.Result(merge=ns.MergeOutcome(state=ns.MergeOutcome.INTERRUPTED))
    elif target.merge.phase == ns.MergeProgress.SWITCH:
        staging.hold(change, target, command.batch.seed)
        before_change(writer, target, change.now_ms)
    try:
        with writer.savepoint():
            return records.Result(merge=_take_step(change, command, sides))
    except (HoldfastError, *BUGS) as error:
        stored = catalog.volume_of_id(writer, target.id)
        if stored is not None and stored.HasField("merge"):
            staging.end(change, stored)
        if isinstance(error, HoldfastError):
            raise
        raise undone_bug("a merge") from None


def _digest_of(command: records.MergeCommand) -> bytes:
    """Returns a digest of the request that is the same for all steps of one merge."""
    same = records.MergeCommand(request=command.request)
    same.batch.principal.CopyFrom(command.batch.principal)
    same.request.client_id, same.request.sequence, same.request.is_continued = b"", 0, False
    same.request.ClearField("input")
    return hashlib.blake2b(same.SerializeToString(deterministic=True), digest_size=16).digest()


def _take_step(change: Change, command: records.MergeCommand, sides: Sides) -> ns.MergeOutcome:
    request, target = command.request, sides.target
    is_first = not target.HasField("merge")
    has_passed_gate = is_first or not target.home or target.merge.phase == ns.MergeProgress.SWITCH
    if is_first:
        staging.begin(change, sides, _digest_of(command))
    step = Step(change, command, sides)
    store_input(step, request.input)
    if not request.input.is_incomplete:
        Merger(step).run()
    step.save()
    progress, outcome = target.merge, step.outcome
    if progress.settles:
        outcome.source, outcome.target = sides.source.name, target.name
    if progress.phase != progress.SWITCH or not has_passed_gate:
        staging.hold(change, target, command.batch.seed)
        return outcome
    outcome.state, outcome.changes = outcome.FINISHED, progress.changes
    if step.is_refused:
        outcome.changes, change.audit_note = 0, "refused=conflicts"
    else:
        staging.check_quotas(change.reader, target)
        change.audit_note = f"changes={progress.changes}" + " pull=true" * sides.is_pull
        if not request.is_dry_run:
            staging.switch(change, step)
    change.is_audited = not request.is_dry_run
    staging.end(change, target)
    return outcome
