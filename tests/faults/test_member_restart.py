"""Clients and data nodes reconnect over TLS to a metadata member that was down."""

from __future__ import annotations

import logging

import pytest

from ops.soft_roce.cluster import serving_cluster
from tests.support.datanode.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.slow]
LIMIT_S = 30.0


@pytest.mark.full
def test_calls_watches_and_heartbeats_resume(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "holdfast")
    with serving_cluster("127.0.0.1") as cluster, cluster.connect("tcp") as connected:
        assert connected.epoch > 0
        cluster.member.kill()
        wait_for(lambda: caplog.text.count("failed to watch the cluster map") >= 3, LIMIT_S)
        cluster.member.start()
        drained = cluster.admin.list_nodes().nodes[0].id
        cluster.admin.drain_node(drained)
        epoch = cluster.admin.list_nodes().epoch

        def nodes_have_reported() -> bool:
            return all(node.load.epoch >= epoch for node in cluster.admin.list_nodes().nodes)

        wait_for(nodes_have_reported, LIMIT_S)
        wait_for(lambda: connected.epoch >= epoch, LIMIT_S)
