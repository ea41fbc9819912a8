"""Authorizes requests on volumes, and turns them into records."""

from __future__ import annotations

from holdfast_kvstore.errors import AlreadyExists, InvalidArgument, QuotaExceeded
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.limits import CHANGES_KEPT_DEFAULT, CHANGES_KEPT_MAX, VOLUMES_MAX
from holdfast_kvstore.objects.names import check_volume_name
from holdfast_kvstore.security.audit import AUDIT_LEVELS, check_choice, strictness
from holdfast_metanode.state import key_history
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.change_log import skip_positions
from holdfast_metanode.state.namespace.layers import create_layer, next_id
from holdfast_metanode.state.namespace.slice_copies import SliceOwner
from holdfast_metanode.state.recovery import first_position
from holdfast_metanode.state.sites.gate import before_change
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.streams_pb2 import TopicRequest

_QUOTAS = ("quota_bytes", "quota_files")


def managed_volume(
    change: Change, command: records.VolumeCommand, *, for_checkpoint: bool = False
) -> ns.VolumeRecord:
    """Returns the volume that the request names, if the caller may change it now."""
    caller, name = change.caller_of(command.principal), command.request.name
    check_volume_name("volume", name)
    caller.require_volume(name, None if for_checkpoint else Action.MANAGE)
    volume = catalog.get_volume(change.reader, caller.tenant_number, name, command.request.id)
    before_change(change.writer, volume, change.now_ms)
    return volume


def is_bound(change: Change, caller: Caller) -> bool:
    """Returns whether the caller is an access key whose changes to quotas and audit levels are
    restricted."""
    return caller.key is not None and change.rules().restricts_keys


def require_history_right(caller: Caller, name: str, what: str) -> None:
    """Raises PermissionDenied if the key must not destroy a volume's versions or snapshots."""
    rights = caller.rights_in(name)
    if rights.must_keep_history():
        raise rights.refusal(f"{what} without the action 'delete', which covers old versions")


def apply_settings(
    change: Change, caller: Caller, volume: ns.VolumeRecord, request: ns.VolumeRequest
) -> None:
    """Copies the request's settings to `volume`. Raises InvalidArgument or PermissionDenied."""
    if request.changes_kept > CHANGES_KEPT_MAX:
        raise InvalidArgument(
            f"changes_kept is {request.changes_kept}, and the limit is {CHANGES_KEPT_MAX}"
        )
    for field in ("quota_bytes", "quota_files", "changes_kept"):
        if not request.HasField(field):
            continue
        old, new = getattr(volume, field), getattr(request, field)
        if field in _QUOTAS and old and not 0 < new <= old and is_bound(change, caller):
            caller.require_tenant_key(f"raising {field} of volume {volume.name!r} above {old}")
        setattr(volume, field, new)
    set_audit_level(change, caller, volume, request)


def set_audit_level(
    change: Change, caller: Caller, owner: SliceOwner, request: ns.VolumeRequest | TopicRequest
) -> None:
    """Sets a volume's or topic's audit level. Raises InvalidArgument or PermissionDenied."""
    if not request.HasField("audit"):
        return
    check_choice("audit", request.audit, AUDIT_LEVELS)
    old = owner.audit or "off"
    if strictness(request.audit) < strictness(old):
        caller.require_tenant_key("lowering the audit level")
    owner.audit = "" if request.audit == "off" else request.audit
    change.audit_note = f"audit_level={old}->{request.audit}"


def draft_volume(
    change: Change,
    caller: Caller,
    name: str,
    request: ns.VolumeRequest,
    source: ns.VolumeRecord | None = None,
) -> ns.VolumeRecord:
    """Returns the record of a new volume, without storing it.

    A clone inherits the audit level of `source`. If an access key creates the clone, it also
    inherits the quotas. A volume that an access key creates also keeps the quotas and audit level
    of any volume of the same name that an access key has deleted.
    """
    check_volume_name("volume", name)
    caller.require_volume(name, Action.MANAGE)
    if catalog.find_volume(change.reader, caller.tenant_number, name) is not None:
        raise AlreadyExists(f"volume {name!r} already exists")
    if catalog.usage_of(change.reader, caller.tenant_number).volumes >= VOLUMES_MAX:
        raise QuotaExceeded(f"the tenant has {VOLUMES_MAX} volumes, which is the limit")
    default = change.tenant_of_number(caller.tenant_number).default_audit
    volume = ns.VolumeRecord(
        tenant_number=caller.tenant_number,
        name=name,
        created_at_ms=change.now_ms,
        changes_kept=CHANGES_KEPT_DEFAULT,
        audit=max(source.audit if source else "", default, key=strictness),
    )
    if caller.key is not None and is_bound(change, caller):
        former = key_history.former_limits(change.reader, volume)
        volume.creator = "" if former.ByteSize() else caller.creator_id
        volume.audit = max(volume.audit, former.audit, key=strictness)
        for field in _QUOTAS:
            quotas = [getattr(it, field) for it in (former, source) if it is not None]
            setattr(volume, field, min(filter(None, quotas), default=0))
    apply_settings(change, caller, volume, request)
    return volume


def store_volume(change: Change, volume: ns.VolumeRecord, parent_layer: int) -> None:
    """Gives a drafted volume its id and layers, stores it, and adds it to its tenant's usage."""
    writer = change.writer
    volume.id = next_id(writer)
    volume.layer = create_layer(writer, parent_layer)
    volume.private_rows = create_layer(writer)
    if skipped := first_position(writer):
        skip_positions(volume, skipped, change.now_ms)
    catalog.add_volume(writer, volume)
    catalog.count_volume(writer, volume, 1)
