"""The last use of a key is stored whichever member has served it."""

import grpc
import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.namespace_pb2_grpc import NamespaceStub
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process


def test_every_member_reports_the_keys_that_it_serves():
    layout = holdfast.LocalLayout(metadata_nodes=3, arena_mib=32)
    with holdfast.LocalCluster(layout) as running, running.connect(timeouts=PATIENT) as cluster:
        addresses = running.address.split(",")
        assert len(addresses) == 3
        for address in addresses:
            metadata = [("holdfast-key", cluster.keys.create().token)]
            with grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
                NamespaceStub(channel).ListVolumes(ns.VolumeQuery(), metadata=metadata, timeout=60)
        wait_for("three uses", lambda: all(key.last_used_at_ms for key in cluster.keys.list()), 60)
