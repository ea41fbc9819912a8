"""Creates a writable copy of a volume or snapshot, in constant time."""

from __future__ import annotations

from holdfast_kvstore.objects.access import Action
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.sites.policies import enforce
from holdfast_metanode.commands.volumes.requests import caller_of, draft_volume, store_volume
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog, layers
from holdfast_metanode.state.namespace.editor import queue_orphans
from holdfast_metanode.state.sites.diverged import check_may_spread
from holdfast_metanode.state.sites.gate import check_served
from holdfast_metanode.state.sites.residency import own_rules
from holdfast_proto import command_pb2 as records


@declare("clone_volume", level=levels.VOLUMES)
def apply(change: Change, command: records.VolumeCommand) -> records.Result:
    """The caller must be allowed to read all of the source, and to manage the clone."""
    caller, request, writer = caller_of(change, command), command.request, change.writer
    caller.require_volume(request.name, Action.READ)
    source = catalog.get_volume(writer, caller.tenant_number, request.name, request.id)
    check_served(writer, source, change.now_ms)
    check_may_spread(writer, source)
    live = catalog.find_volume(writer, caller.tenant_number, source.name)
    clone = draft_volume(change, caller, request.target, request, live)
    usage = catalog.usage_of(writer, caller.tenant_number)
    catalog.check_quotas(clone, usage, source.used_bytes, source.files)
    frozen = layers.freeze(writer, source)
    catalog.put_volume(writer, source)
    clone.origin, clone.redundancy = request.name, source.redundancy
    clone.spaces.extend(source.spaces)
    clone.inode_last, clone.versioning = source.inode_last, source.versioning
    clone.used_bytes, clone.files = source.used_bytes, source.files
    clone.residency.extend(own_rules(writer, source))
    store_volume(change, clone, frozen)
    queue_orphans(writer, clone)
    enforce(change, clone)
    return records.Result(volume=catalog.volume_of_id(writer, clone.id))
