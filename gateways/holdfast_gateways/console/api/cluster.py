"""The operator's view of the cluster: health, nodes, traffic and sites."""

from __future__ import annotations

import time

from holdfast import AdminClient
from holdfast.errors import HoldfastError
from holdfast_gateways.console.api.call import Call, plain
from holdfast_gateways.console.api.health import findings, state_of
from holdfast_proto import activity_pb2
from holdfast_proto import meta_pb2 as pb

_ATTEMPTS = 3
_RETRY_S = 0.4


def describe(call: Call) -> object:
    """Returns the cluster's status. Traffic figures are missing while there is no leader."""
    status = _confirmed_status(call.admin)
    values = plain(status)
    for node, shown in zip(status.nodes, values["nodes"], strict=True):
        shown["state"] = state_of(node)
        if not node.HasField("load") or shown["state"] in ("down", "out"):
            shown["load"] = None
    activity = _activity(call.admin) if status.leader_id else None
    return values | {"findings": plain(findings(status)), "activity": plain(activity)}


def _confirmed_status(admin: AdminClient) -> pb.StatusReply:
    """Returns the cluster's status, and asks again while a member looks unreachable. All members
    look unreachable for a moment when Raft checks its quorum."""
    for _ in range(_ATTEMPTS - 1):
        status = admin.status()
        if all(member.reachable for member in status.members):
            return status
        time.sleep(_RETRY_S)
    return admin.status()


def _activity(admin: AdminClient) -> activity_pb2.ActivityReply | None:
    try:
        return admin.activity(history_after_ms=0)
    except HoldfastError as error:
        if error.retryable:  # During an election, the cluster cannot report its activity.
            return None
        raise


def drain(call: Call) -> None:
    """Moves a node's blocks to other nodes."""
    call.admin.drain_node(call.arguments.number("node"))


def undrain(call: Call) -> None:
    """Ends a drain."""
    call.admin.undrain_node(call.arguments.number("node"))


def describe_sites(call: Call) -> object:
    """Returns peer sites, shared volumes and policies. `local` is None if this is not a site."""
    sites = call.admin.sites.list()
    if not sites.HasField("local"):
        return {"local": None}
    for info in (sites.local, *(peer.info for peer in sites.peers)):
        info.ClearField("certificate")
    volumes = sorted(call.admin.sites.sharing().items())
    return plain(sites) | {
        "volumes": [plain(status) | {"name": name} for name, status in volumes],
        "policies": plain(call.admin.policies.list()),
    }
