"""Nodes that are older than 0.4.0 are refused with a message that says so."""

import pytest

import holdfast
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.metadata_client import MetadataClient


@pytest.mark.parametrize(
    ("service", "method", "sent", "who"),
    [
        ("Membership", "Join", meta.JoinRequest(tcp_address="127.0.0.1:1"), "this data node"),
        ("Membership", "Heartbeat", meta.HeartbeatRequest(id=1), "this data node"),
        (
            "Raft",
            "JoinMember",
            meta.MemberRequest(id=9, address="127.0.0.1:9", level_max=9),
            "node 9",
        ),
    ],
)
def test_an_older_node_is_told_to_upgrade(one, service, method, sent, who):
    with MetadataClient([one.members[0].address], one.secret) as operator:
        before = operator.status()
        with pytest.raises(holdfast.FailedPrecondition, match=f"{who} is older than 0.4.0.*stop"):
            operator.call(service, method, sent)
        after = operator.status()
        assert (len(after.nodes), len(after.members)) == (len(before.nodes), len(before.members))
