"""Lost chunks and copies come back by themselves, deleted ones do not; on real data nodes."""

from __future__ import annotations

import time

import pytest

from holdfast.local_cluster.daemon_process import DaemonProcess
from holdfast.local_cluster.local_cluster import LocalCluster
from holdfast_proto import meta_pb2 as pb
from tests.support.datanode.process_rig import Blocks, ProcessRig, layout
from tests.support.datanode.waiting import wait_for
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
OWNERS, COUNT = 6, 200
DEADLINE_S = 120.0
STANDSTILL_S = 1.0
NO_REGULAR_SURVEY = "\n[workers]\nrebuild_interval_s = 100\n"
SLOWLY = "\n[workers]\nrebuild_mib_per_s = 1\nrebuild_step_mib = 1\n"


def is_whole(rig: ProcessRig) -> bool:
    """Whether every node says, of the newest map, that it holds its chunk of every block."""
    found = rig.local.admin.list_nodes()
    return all(
        node.state == pb.NODE_STATE_UP
        and node.load.epoch == found.epoch
        and node.load.blocks == COUNT
        and node.load.chunks_to_rebuild == 0
        for node in found.nodes
    )


def come_back_empty(rig: ProcessRig, daemon: DaemonProcess) -> None:
    """Kills a data node and starts it again; returns once the cluster knows that it is empty."""
    daemon.kill()
    (daemon.config_path.parent / "state" / "ready.json").unlink()
    daemon.restart()
    rig.ready(daemon)


def test_lost_chunks_are_made_anew_whoever_is_killed_meanwhile() -> None:
    with (
        LocalCluster(layout(data_nodes=OWNERS)) as local,
        local.connect(transport="tcp", timeouts=PATIENT) as cluster,
    ):
        rig, blocks = ProcessRig(local), Blocks(cluster, COUNT, "ec:4+2")
        # A put does not wait for nodes that take long; the next one gives them their chunks.
        wait_for(lambda: blocks.put() == COUNT and is_whole(rig), DEADLINE_S)

        lost = local.data_nodes[1]
        config = lost.config_path.read_text()
        lost.config_path.write_text(config + SLOWLY)
        come_back_empty(rig, lost)
        node_id = rig.node_id(lost)
        wait_for(lambda: 0 < rig.node(node_id).load.blocks < COUNT, DEADLINE_S)
        lost.config_path.write_text(config)
        come_back_empty(rig, lost)
        local.members[0].kill()
        local.members[0].restart()
        wait_for(lambda: is_whole(rig), DEADLINE_S)

        for other in (0, 4):
            local.data_nodes[other].kill()
        wait_for(lambda: blocks.found() == COUNT, DEADLINE_S)


@pytest.mark.full
def test_what_was_put_while_a_node_stood_still_for_a_moment_comes_to_it() -> None:
    with (
        LocalCluster(layout(data_nodes=OWNERS - 1, down_after_ms=60_000)) as local,
        local.connect(transport="tcp") as cluster,
    ):
        rig = ProcessRig(local)
        tired = rig.add_node("tired", NO_REGULAR_SURVEY)
        node_id = rig.node_id(tired)
        rig.wait_for_state(node_id, pb.NODE_STATE_UP)
        rig.wait_until_settled()
        blocks = Blocks(cluster, COUNT, "ec:4+2")
        wait_for(lambda: blocks.put() == COUNT and is_whole(rig), DEADLINE_S)
        blocks.space.delete(blocks.keys)
        wait_for(lambda: rig.node(node_id).load.blocks == 0, DEADLINE_S)
        tired.pause()
        goes_on_s = time.monotonic() + STANDSTILL_S
        wait_for(lambda: blocks.put() == COUNT and time.monotonic() > goes_on_s, DEADLINE_S)
        tired.resume()
        wait_for(lambda: rig.node(node_id).load.blocks == COUNT, DEADLINE_S)


@pytest.mark.full
def test_what_was_deleted_while_a_node_was_away_does_not_come_back() -> None:
    with (
        LocalCluster(layout(data_nodes=2)) as local,
        local.connect(transport="tcp", timeouts=PATIENT) as cluster,
    ):
        rig, blocks = ProcessRig(local), Blocks(cluster, COUNT, "mirror:2")
        wait_for(lambda: blocks.put() == COUNT and is_whole(rig), DEADLINE_S)
        away = local.data_nodes[1]
        node_id = rig.node_id(away)
        away.pause()
        rig.wait_for_state(node_id, pb.NODE_STATE_DOWN)
        blocks.space.delete(blocks.keys)
        away.resume()
        # It hears of the deletes before the cluster hears of it.
        wait_for(lambda: rig.node(node_id).state == pb.NODE_STATE_UP, DEADLINE_S)
        assert blocks.found() == 0
        wait_for(lambda: rig.node(node_id).load.blocks == 0)
