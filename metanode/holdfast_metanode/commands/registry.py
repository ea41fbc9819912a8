"""All operations of the state machine by name, and the feature level that a command needs."""

from __future__ import annotations

from typing import Any

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.commands import write_group
from holdfast_metanode.commands.audit import append_audit, change_audit, set_audit_retention
from holdfast_metanode.commands.cluster import (
    bootstrap_cluster,
    forget_member,
    raise_level,
    register_member,
    rewind_time,
    set_signing_key,
)
from holdfast_metanode.commands.files import batch
from holdfast_metanode.commands.nodes import (
    drain_node,
    join_node,
    moves_done,
    remove_node,
    set_node_state,
    set_placement,
    set_weight,
    split_groups,
    undrain_node,
)
from holdfast_metanode.commands.operation import Operation
from holdfast_metanode.commands.recovery import apply as recovery
from holdfast_metanode.commands.sites import apply as change_sites
from holdfast_metanode.commands.spaces import create_space, delete_space
from holdfast_metanode.commands.tenants import (
    create_access_key,
    create_tenant,
    delete_tenant,
    note_key_uses,
    revoke_access_key,
    revoke_old_keys,
    rotate_key,
    set_tenant_limit,
    set_tenant_qos,
    set_volume_quota,
    update_tenant,
)
from holdfast_metanode.commands.topics import manage as topics
from holdfast_metanode.commands.topics import merge_segments
from holdfast_metanode.commands.triggers import manage_triggers, publish_events
from holdfast_metanode.commands.volumes import (
    clone_volume,
    collect_garbage,
    create_volume,
    delete_volume,
    rollback_volume,
    snapshot_volume,
    update_volume,
)
from holdfast_proto import command_pb2 as records

_DECLARED: tuple[Operation[Any], ...] = (
    append_audit.apply,
    batch.apply,
    bootstrap_cluster.apply,
    change_audit.apply,
    change_sites.apply,
    clone_volume.apply,
    collect_garbage.apply,
    create_access_key.apply,
    create_space.apply,
    create_tenant.apply,
    create_volume.apply,
    delete_space.apply,
    delete_tenant.apply,
    delete_volume.apply,
    drain_node.apply,
    forget_member.apply,
    join_node.apply,
    merge_segments.apply,
    manage_triggers.backfill,
    manage_triggers.delete,
    manage_triggers.put,
    moves_done.apply,
    note_key_uses.apply,
    publish_events.apply,
    raise_level.apply,
    recovery.apply,
    register_member.apply,
    remove_node.apply,
    revoke_access_key.apply,
    revoke_old_keys.apply,
    rewind_time.apply,
    rollback_volume.apply,
    rotate_key.apply,
    set_audit_retention.apply,
    set_node_state.apply,
    set_placement.apply,
    set_signing_key.apply,
    set_tenant_limit.apply,
    set_tenant_qos.apply,
    set_volume_quota.apply,
    set_weight.apply,
    snapshot_volume.apply,
    split_groups.apply,
    topics.create,
    topics.delete,
    topics.delete_offsets,
    topics.delete_records,
    topics.update,
    undrain_node.apply,
    update_tenant.apply,
    update_volume.apply,
    write_group.apply_nested,
)
OPERATIONS = {operation.name: operation for operation in _DECLARED}
"""By the name of the field of `Command.operation`."""


def level_of(command: records.Command) -> int:
    """Returns the feature level from which `command` may be logged."""
    name = command.WhichOneof("operation")
    assert name is not None, "a command has an operation"
    level = OPERATIONS[name].level
    return level if isinstance(level, int) else level(getattr(command, name))


def check_level(command: records.Command, level: int) -> None:
    """Raises FailedPrecondition while the cluster is below the level that a command needs."""
    needed = max(command.version, level_of(command))
    if needed > level:
        raise FailedPrecondition(
            f"{command.WhichOneof('operation')} needs cluster level {needed}, but the cluster is "
            f"at {level}: raise it once every member is upgraded (holdfast member raise-level)"
        )
