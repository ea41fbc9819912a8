"""Finds the two sides of a merge, and checks that the caller may begin it.

A merge applies the changes of its source to its target. The source is the clone and the target its
origin, except in a pull.
"""

from __future__ import annotations

from typing import NamedTuple

from holdfast_kvstore.errors import ConditionFailed, FailedPrecondition, NotFound
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.objects.units import IGNORE_FILE
from holdfast_metanode.commands.volumes.recalls import require_unleased
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.bases import base_of, has_pulled_since
from holdfast_metanode.state.namespace.change_log import reset_position
from holdfast_metanode.state.namespace.diff_reads import clone_of, state_name
from holdfast_metanode.state.namespace.layers import tree_of
from holdfast_metanode.state.namespace.rows import DELEGATION
from holdfast_metanode.state.namespace.selection import Selection, named
from holdfast_metanode.state.sites.gate import before_change, check_served
from holdfast_metanode.state.sites.residency import check_copy
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns


class Sides(NamedTuple):
    """What a merge is about. `source` is a volume, or a snapshot of the clone."""

    source: ns.VolumeRecord
    target: ns.VolumeRecord
    base: ns.Base
    selection: Selection
    is_pull: bool


def authorized(change: Change, command: records.MergeCommand) -> Sides:
    """Returns the sides, with the paths that the key may list in the source."""
    request, reader = command.request, change.reader
    caller, is_pull = change.caller_of(command.batch.principal), request.options.is_pull
    caller.require_volume(request.name)
    state = catalog.get_volume(reader, caller.tenant_number, request.name, request.id)
    rights, selection = caller.rights_in(state.name), Selection.of_paths(request.paths)
    if change.hot.rules.settles_merges:
        selection = selection.with_journals()
    selection = selection.within(rights.prefixes(Action.LIST))
    if not selection.prefixes:
        raise rights.refusal(f"list {named(request.paths)} in {state.name!r}")
    clone = clone_of(reader, state)
    check_served(reader, clone, change.now_ms)
    if (origin := catalog.volume_of_id(reader, clone.origin_id)) is None:
        raise NotFound(f"the origin of clone {clone.name!r} was deleted")
    if is_pull and state.snapshot:
        raise FailedPrecondition(f"{request.name!r} is a snapshot, which is read-only")
    source, target = (origin, clone) if is_pull else (state, origin)
    rights = caller.rights_in(target.name)
    if not (rights.prefixes(Action.CREATE) or rights.prefixes(Action.DELETE_CURRENT)):
        where = repr(clone.name) if is_pull else f"the origin of {clone.name!r}"
        raise rights.refusal(f"change {named(request.paths)} in {where}")
    rights = caller.rights_in(origin.name)
    if selection.within(rights.prefixes(Action.LIST)).prefixes != selection.prefixes:
        raise rights.refusal(f"list {named(request.paths)} in the origin of {clone.name!r}")
    if origin.is_away:
        raise FailedPrecondition(
            f"the home of volume {origin.name!r} is now site {origin.home!r}, and its clone "
            f"{clone.name!r} is here: move the home back to merge"
        )
    if is_pull:
        check_served(reader, origin, change.now_ms)
    check_copy(reader, origin if is_pull else clone, target)
    return Sides(source, target, base_of(reader, clone, state), selection, is_pull)


def check_may_begin(change: Change, command: records.MergeCommand, sides: Sides) -> None:
    """Raises unless a merge may begin, and recalls the leases that conflict with it."""
    request, source, target = command.request, sides.source, sides.target
    require_unleased(change, source, [DELEGATION])
    if not sides.is_pull:
        _check_state(change, request, sides)
    if change.hot.rules.settles_merges:
        _check_clone(change, command, target if sides.is_pull else source, sides)
    trees = [tree_of(change.reader, it, source) for it in (source.layer, sides.base.layer)]
    for path in map(str.encode, request.paths):
        visible = list(filter(sides.selection.includes, (path, path + b"/")))
        if visible and not any(tree.exact(it) for tree in trees for it in visible):
            where = f"clone {source.name!r} or its base"
            if sides.is_pull:
                where = f"the origin or the base of clone {target.name!r}"
            raise NotFound(f"{shortened(path.decode())} does not exist in {where}")
    before_change(change.writer, target, change.now_ms)
    require_unleased(change, target)


def _check_clone(
    change: Change, command: records.MergeCommand, state: ns.VolumeRecord, sides: Sides
) -> None:
    """Raises if the merge would take more from the clone than its user can expect."""
    reader, rights = change.reader, change.caller_of(command.batch.principal).rights_in(state.name)
    is_blind = not rights.allows(Action.READ, IGNORE_FILE)
    if is_blind and tree_of(reader, state.layer, state).exact(IGNORE_FILE.encode()):
        raise rights.refusal(
            f"read {IGNORE_FILE!r} in {state.name!r}, which says what to leave out"
        )
    is_reviewed = command.request.options.HasField("reviewed_position") and not sides.is_pull
    if not is_reviewed and has_pulled_since(clone_of(reader, state), state, sides.base):
        raise FailedPrecondition(
            f"a rollback of the origin has undone a merge of clone {state.name!r}, and what the "
            "clone had pulled now counts as its work: check its diff, remove what must not come "
            "back, and merge it as reviewed"
        )


def _check_state(change: Change, request: ns.MergeRequest, sides: Sides) -> None:
    source, options = sides.source, request.options
    if request.if_state not in ("", state_name(source), state_name(source, request.paths)):
        raise ConditionFailed(
            f"{catalog.full_name(source)!r} is not in the state that was reviewed, or the review "
            "was of other paths: review it again"
        )
    # A rollback of the origin can bring back an earlier base, and with it changes to merge.
    is_reviewed = options.HasField("reviewed_position")
    if is_reviewed and options.reviewed_position < reset_position(sides.target):
        raise ConditionFailed("the origin was rolled back after the review: review it again")
    if source.position < clone_of(change.reader, source).base_position:
        raise FailedPrecondition(
            f"a later state than {catalog.full_name(source)!r} has been merged, and this merge "
            "would undo that: roll the clone back first, if that is what you want"
        )
