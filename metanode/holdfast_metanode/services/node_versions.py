"""Refuses what data nodes of an earlier release could not serve."""

from __future__ import annotations

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.cluster.context import MemberContext

_TICKET_VERSION_WITH_RIGHTS = 3


def require_ticket_rights(member: MemberContext, what: str) -> None:
    """Raises FailedPrecondition if a running data node would refuse the tickets of `what`.

    Only the leader knows this, from heartbeats.
    """
    with member.machine.view() as view:
        nodes = view.map().nodes
    for node in nodes:
        heard = member.detector.heard_from(node.id)
        if heard is None or heard.is_join or node.state not in (NodeState.UP, NodeState.DRAINING):
            continue
        if heard.load.ticket_version < _TICKET_VERSION_WITH_RIGHTS:
            raise FailedPrecondition(
                f"cannot create {what}: data node {node.id} ({node.host}) still runs an earlier "
                "release, which refuses its tickets; upgrade all data nodes first",
                node=str(node.id),
            )
