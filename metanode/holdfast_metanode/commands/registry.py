"""All operations of the state machine by name, and the check of a command's feature level."""

from __future__ import annotations

from typing import Any

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.commands import write_group
from holdfast_metanode.commands.audit import logs
from holdfast_metanode.commands.cluster import cluster_record, members, rewind_time
from holdfast_metanode.commands.files import batch
from holdfast_metanode.commands.merges import apply as merges
from holdfast_metanode.commands.nodes import join_node, placement, remove_node, states
from holdfast_metanode.commands.operation import Operation
from holdfast_metanode.commands.recovery import apply as recovery
from holdfast_metanode.commands.sites import apply as sites
from holdfast_metanode.commands.spaces import manage as spaces
from holdfast_metanode.commands.tenants import access_keys, delete_tenant, roles
from holdfast_metanode.commands.tenants import manage as tenants
from holdfast_metanode.commands.topics import manage as topics
from holdfast_metanode.commands.topics import topic_tables
from holdfast_metanode.commands.triggers import manage_triggers
from holdfast_metanode.commands.volumes import (
    collect_garbage,
    delete_volume,
    recalls,
    reencode,
    snapshots,
)
from holdfast_metanode.commands.volumes import manage as volumes
from holdfast_proto import command_pb2 as records

_MODULES = (
    access_keys,
    batch,
    cluster_record,
    collect_garbage,
    delete_tenant,
    delete_volume,
    join_node,
    logs,
    manage_triggers,
    members,
    merges,
    placement,
    recalls,
    recovery,
    reencode,
    remove_node,
    rewind_time,
    roles,
    sites,
    snapshots,
    spaces,
    states,
    tenants,
    topic_tables,
    topics,
    volumes,
    write_group,
)
OPERATIONS: dict[str, Operation[Any]] = {
    value.name: value
    for module in _MODULES
    for value in vars(module).values()
    if isinstance(value, Operation)
}
"""All operations, by the name of their field in `Command.operation`."""


def check_level(command: records.Command, level: int) -> None:
    """Raises FailedPrecondition while the cluster is below the level that a command needs."""
    if (needed := command.version) > level:
        raise FailedPrecondition(
            f"{command.WhichOneof('operation')} needs cluster level {needed}, but the cluster is "
            f"at {level}: raise it once every member is upgraded (holdfast member raise-level)"
        )
