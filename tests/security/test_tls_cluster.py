"""A cluster whose data nodes require TLS."""

from contextlib import ExitStack

import pytest

from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT
from tests.support.rounds import full_only
from tests.support.secure_clusters import exactly
from tests.support.security.clusters import (
    configure,
    durable_bytes,
    failure_of,
    layout_of,
    record_traffic,
)

pytestmark = pytest.mark.process
MARKER = b"attack at dawn! "


@pytest.mark.parametrize("secure", [True, full_only(False)])
def test_nothing_readable_passes_between_clients_nodes_and_the_collector(secure):
    data = MARKER * (1 << 17)
    with exactly(layout_of(2, secure)) as local, ExitStack() as stack:
        proxies = record_traffic(local, stack)
        cluster = stack.enter_context(local.connect(transport="tcp", timeouts=PATIENT))
        assert [node.tls for node in local.admin.list_nodes().nodes] == [secure] * 2
        volume = cluster.volume("v", create=True, redundancy="single")
        for number in range(8):
            volume.put(f"file-{number}", data)
        wait_for("blocks on both nodes", lambda: all(durable_bytes(local)), 120)

        local.admin.drain_node(2)
        wait_for("the move", lambda: durable_bytes(local)[0] >= 8 * len(data), 120)
        for number in range(8):
            assert volume.get(f"file-{number}") == data
            volume.delete(f"file-{number}")
        wait_for("garbage collection", lambda: durable_bytes(local)[0] == 0, 120)

        cluster_id = local.admin.status().cluster_id
        streams = [stream for proxy in proxies for stream in proxy.recorded if stream]
        assert sum(map(len, streams)) > 16 * len(data)
        assert any(MARKER in stream for stream in streams) != secure
        # Every hello and its response carry the cluster's id.
        assert any(cluster_id in stream for stream in streams) != secure


@pytest.mark.full
def test_tls_is_turned_on_node_by_node_and_then_required():
    with exactly(layout_of(2, secure=True)) as local:
        member, (_, second) = local.members[0], local.data_nodes
        with_tls, requiring = second.config_path.read_text(), member.config_path.read_text()
        second.stop()
        configure(second, tls=None)
        assert "accepts only data nodes with TLS" in failure_of(second)

        member.config_path.write_text(requiring.replace("require_tls = true", ""))
        member.restart()
        second.start()
        local.wait_for_nodes(2)
        assert [node.tls for node in local.admin.list_nodes().nodes] == [True, False]
        with local.connect(transport="tcp", timeouts=PATIENT) as cluster:
            volume = cluster.volume("v", create=True, redundancy="mirror:2")
            volume.put("mixed", MARKER * 4096)
            second.config_path.write_text(with_tls)
            second.restart()
            local.wait_for_nodes(2)
            assert all(node.tls for node in local.admin.list_nodes().nodes)
            volume.put("secure", volume.get("mixed"))
            assert volume.get("secure") == MARKER * 4096
