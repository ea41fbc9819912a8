"""Table rows, JSON values and health of metadata nodes, data nodes and gateways."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rich.text import Text

from holdfast_cli.output.console import fields_of, human_bytes, human_time, percent, styled
from holdfast_cli.output.durable_capacity import DURABLE_COLUMNS, durable_cells
from holdfast_kvstore.policies import TIMES
from holdfast_proto import meta_pb2 as pb

MEMBER_COLUMNS = ("member", "address", "role", "log index", "reachable", "version")
GATEWAY_COLUMNS = ("gateway", "address", "version")
NODE_COLUMNS = (
    "node", "state", "address", "host", "groups", "to move", "to rebuild", "used", "of", "blocks",
    "keys found", "heartbeat",
)  # fmt: skip
_BRIEF_COLUMNS = ("node", "state", "host", "used", "of", "to move", "to rebuild", "durable fill")
_STATES = {
    pb.NODE_STATE_UP: ("up", "green"),
    pb.NODE_STATE_DOWN: ("down", "red"),
    pb.NODE_STATE_OUT: ("out", "red"),
    pb.NODE_STATE_DRAINING: ("draining", "yellow"),
}
_LOAD_FIELDS = [field.name for field in pb.NodeLoad.DESCRIPTOR.fields if field.message_type is None]
_LOAD_FIELDS.remove("version")

Table = tuple[Sequence[str], list[tuple[object, ...]]]


def member_rows(members: Sequence[pb.MemberStatus]) -> list[tuple[object, ...]]:
    """Returns the cells of `MEMBER_COLUMNS`."""
    return [
        (
            member.id,
            member.address,
            styled(_role(member), "" if member.reachable else "red"),
            member.match_index,
            "yes" if member.reachable else styled("no", "red"),
            member.version or "-",
        )
        for member in members
    ]


def member_values(member: pb.MemberStatus) -> dict[str, Any]:
    """Returns a metadata node as JSON values."""
    return {
        **fields_of(member, "id address leader learner match_index reachable"),
        "role": _role(member),
        "version": member.version or None,
    }


def gateway_rows(found: pb.StatusReply) -> list[tuple[object, ...]]:
    """Returns the cells of `GATEWAY_COLUMNS`."""
    return [(it.protocol, it.gateway.address, it.version or "-") for it in found.gateways]


def gateway_values(found: pb.StatusReply) -> list[dict[str, Any]]:
    """Returns the gateways as JSON values."""
    return [
        {"protocol": it.protocol, "address": it.gateway.address, "version": it.version or None}
        for it in found.gateways
    ]


def _role(member: pb.MemberStatus) -> str:
    if not member.reachable:
        return "unreachable"
    return "leader" if member.leader else "learner" if member.learner else "follower"


def node_rows(nodes: Sequence[pb.NodeInfo]) -> list[tuple[object, ...]]:
    """Returns the cells of `NODE_COLUMNS`."""
    return [
        (
            node.id,
            _state(node),
            f"tls://{node.tcp_address}" if node.tls else node.tcp_address,
            node.host,
            node.groups,
            node.groups_to_move,
            *_load_cells(node),
        )
        for node in nodes
    ]


def node_table(found: pb.StatusReply | pb.ListNodesReply) -> Table:
    """Returns the data nodes' table, with durable capacity if there are durable spaces."""
    durable = DURABLE_COLUMNS if found.durable_spaces else ()
    return (*NODE_COLUMNS, *durable, "version"), [
        (*row, *(durable_cells(node) if durable else ()), node.load.version or "-")
        for row, node in zip(node_rows(found.nodes), found.nodes, strict=True)
    ]


def brief_node_table(found: pb.StatusReply) -> Table:
    """Returns the most important columns of `node_table`, for a terminal of 80 columns."""
    columns, rows = node_table(found)
    kept = [columns.index(name) for name in _BRIEF_COLUMNS if name in columns]
    return [columns[at] for at in kept], [tuple(row[at] for at in kept) for row in rows]


def version_lines(found: pb.StatusReply) -> list[str]:
    """Returns lines that list the nodes by version, for a terminal too narrow for that column."""
    ids: dict[tuple[str, str], list[str]] = {}
    for member in found.members:
        ids.setdefault((member.version, "metadata"), []).append(str(member.id))
    for node in found.nodes:
        ids.setdefault((node.load.version, "data"), []).append(str(node.id))
    if len(versions := {version for version, _ in ids}) == 1:
        return [f"version {versions.pop() or 'unknown'} on all nodes"]
    return [
        f"version {version or 'unknown'} on {kind} nodes {', '.join(some)}"
        for (version, kind), some in ids.items()
    ]


def maintenance_lines(found: pb.StatusReply) -> list[str]:
    """Returns a line for each host in maintenance."""
    ends = {
        node.host: node.maintenance_until_ms for node in found.nodes if node.maintenance_until_ms
    }
    return [
        f"host {host} is in maintenance until {human_time(ends[host])}" for host in sorted(ends)
    ]


def node_values(node: pb.NodeInfo) -> dict[str, Any]:
    """Returns a data node as JSON values."""
    return {
        **fields_of(node, "id tls host rack weight groups groups_to_move durable_full"),
        **fields_of(node, "heartbeat_age_ms"),
        "maintenance_until_ms": node.maintenance_until_ms or None,
        "state": _state(node).plain,
        "address": node.tcp_address,
        "version": node.load.version or None,
        "load": {name: getattr(node.load, name) for name in _LOAD_FIELDS},
    }


def _state(node: pb.NodeInfo) -> Text:
    return styled(*_STATES.get(node.state, ("unknown", "red")))


def _load_cells(node: pb.NodeInfo) -> tuple[object, ...]:
    """The cells that come from heartbeats; dashes if the metadata node has received none."""
    if not node.HasField("load"):
        return ("-",) * 6
    load = node.load
    return (
        load.chunks_to_rebuild,
        human_bytes(load.used_bytes),
        human_bytes(load.capacity_bytes),
        load.blocks,
        percent(load.hits, load.hits + load.misses),
        f"{node.heartbeat_age_ms / 1000:.1f} s ago",
    )


def is_responsive(node: pb.NodeInfo) -> bool:
    """Whether a data node is up, or is draining and has sent a heartbeat recently.

    A draining node is not marked down when its heartbeats stop.
    """
    if node.state != pb.NODE_STATE_DRAINING:
        return node.state == pb.NODE_STATE_UP
    return node.HasField("load") and node.heartbeat_age_ms < TIMES.down_after_ms
