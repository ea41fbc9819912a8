"""Volumes and access keys are refused while a data node would refuse their tickets."""

import pytest

import holdfast
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.member_processes import wait_until
from tests.support.metanode.metadata_client import MetadataClient
from tests.support.patience import PATIENT


def test_a_data_node_of_the_first_release_is_named(one):
    address = one.members[0].address
    with MetadataClient([address], one.secret) as operator:
        key = operator.create_tenant("early").api_key
        node = operator.join(incarnation=7, tcp_address="127.0.0.1:1", host="old-host").id

        def beat(ticket_version):
            request = meta.HeartbeatRequest(id=node, incarnation=7)
            request.load.ticket_version = ticket_version
            operator.call("Membership", "Heartbeat", request)
            return any(
                it.id == node and it.state == meta.NODE_STATE_UP for it in operator.status().nodes
            )

        try:
            with holdfast.connect(address, tenant="early", key=key, timeouts=PATIENT) as cluster:
                for create in (cluster.keys.create, lambda: cluster.volume("v", create=True)):
                    assert cluster.volumes() == []
                    wait_until("the node is up", lambda: beat(0))
                    with pytest.raises(holdfast.FailedPrecondition, match=r"old-host.*upgrade"):
                        create()
                beat(3)
                assert cluster.keys.create().token
        finally:
            operator.call("Admin", "RemoveNode", meta.NodeRequest(node=node, force=True))
