"""The cluster that the soft-RoCE rig hands to scenarios, on an address of this machine."""

from __future__ import annotations

import pytest

from ops.soft_roce.cluster import serving_cluster
from tests.rdma.blocks_over_tcp import store_and_read

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.mark.full
def test_a_cluster_on_another_address_than_the_first_loopback_serves_over_tls_and_tcp() -> None:
    with serving_cluster("127.8.0.1") as cluster:
        with cluster.connect("tcp") as connected:
            store_and_read(connected, "rig")
        hosts = {node.tcp_address.rpartition(":")[0] for node in cluster.admin.list_nodes().nodes}
    assert hosts == {"127.8.0.1"}
