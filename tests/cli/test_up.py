"""Clusters on this machine whose folder was used before."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import holdfast
from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.full
def test_drained_and_weightless_nodes_do_not_keep_a_cluster_from_starting(tmp_path: Path) -> None:
    layout = holdfast.LocalLayout(data_nodes=3, arena_mib=16)
    with holdfast.LocalCluster(layout, tmp_path) as running:
        nodes = [node.id for node in running.admin.list_nodes().nodes]
        running.admin.drain_node(nodes[0])
        running.admin.set_node_weight(nodes[1], 0)
    with holdfast.LocalCluster(layout, tmp_path) as running:
        with running.connect(timeouts=PATIENT) as cluster:
            space = cluster.space("kept", block_bytes=4096, create=True)
            with space.allocate(4096) as region:
                assert space.put([b"key"], region.blocks(indices=[0])).stored == 1
        wait_for("the drain", lambda: not running.admin.list_nodes().nodes[0].groups, 120)
        with pytest.raises(holdfast.DeadlineExceeded, match=r"node \d+ at .* is draining with 0"):
            running.wait_for_nodes(4, deadline_s=0.2)


@pytest.mark.timeout(300)
def test_a_folder_belongs_to_one_cluster_and_one_tenant(tmp_path: Path) -> None:
    layout = holdfast.LocalLayout(data_nodes=0, tenant="first")
    other = holdfast.LocalLayout(data_nodes=0, tenant="other")
    with (
        holdfast.LocalCluster(layout, tmp_path),
        pytest.raises(holdfast.FailedPrecondition, match=r"already running in"),
        holdfast.LocalCluster(layout, tmp_path),
    ):
        pass
    with (
        pytest.raises(holdfast.FailedPrecondition, match="--tenant first"),
        holdfast.LocalCluster(other, tmp_path),
    ):
        pass
    with (
        holdfast.LocalCluster(layout, tmp_path) as again,
        again.connect(timeouts=PATIENT) as cluster,
    ):
        assert cluster.spaces() == []


@pytest.mark.parametrize("life_s", [4, 86_401])
def test_a_life_of_tickets_that_members_refuse_is_refused_at_once(life_s: int) -> None:
    with pytest.raises(holdfast.InvalidArgument, match="ticket_life_s"):
        holdfast.LocalLayout(ticket_life_s=life_s)


def test_a_daemon_that_is_started_again_finds_its_port_free() -> None:
    """Nobody was given it meanwhile: the kernel hands out others."""
    first, last = Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()
    ports = free_ports(60)
    assert len(set(ports)) == 60
    assert not set(ports) & set(range(int(first), int(last) + 1))


@pytest.mark.full
def test_another_process_is_not_given_a_port_whose_daemon_is_not_listening_yet() -> None:
    ours = free_ports(60)
    # Without claims, 4,000 draws from about 23,000 ports would hit ten of ours.
    script = (
        "from holdfast.local_cluster.layout import free_ports\n"
        "for _ in range(400): print(*free_ports(10))"
    )
    theirs = subprocess.check_output([sys.executable, "-c", script], text=True, timeout=120)
    assert not set(ours) & set(map(int, theirs.split()))
