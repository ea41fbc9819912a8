"""Decides from the leader's node list whether a data node is responsive."""

from __future__ import annotations

from holdfast_kvstore.policies import TIMES
from holdfast_proto import meta_pb2 as pb


def is_responsive(node: pb.NodeInfo) -> bool:
    """Whether a data node is up, or is draining and has sent a heartbeat recently.

    A draining node is not marked down when its heartbeats stop.
    """
    if node.state != pb.NODE_STATE_DRAINING:
        return node.state == pb.NODE_STATE_UP
    return node.HasField("load") and node.heartbeat_age_ms < TIMES.down_after_ms
