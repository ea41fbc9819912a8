"""A durable space gets back all its chunks when a data node is gone for good."""

from __future__ import annotations

import numpy as np
import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import meta_pb2 as pb
from tests.support.client.blocks import check_blocks, contents, keys
from tests.support.datanode.process_rig import ProcessRig
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

COUNT, BLOCK_BYTES = 80, 70_000
OUT_AFTER_MS = 15_000


def is_repaired(local: holdfast.LocalCluster, left: int) -> bool:
    """Whether those that are left own everything, and lack nothing of it."""
    found = local.admin.list_nodes()
    up = [node for node in found.nodes if node.state == pb.NODE_STATE_UP]
    return len(up) == left and all(
        node.load.epoch == found.epoch
        and node.groups_to_move == 0
        and node.load.chunks_to_rebuild == 0
        and node.load.blocks >= COUNT
        for node in up
    )


@pytest.mark.full
def test_what_a_lost_node_had_is_made_anew_by_those_that_take_its_place() -> None:
    layout = holdfast.LocalLayout(
        data_nodes=7, arena_mib=32, flash_mib=256, down_after_ms=5_000, out_after_ms=7_000
    )
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        space = cluster.space(
            "kept", block_bytes=BLOCK_BYTES, redundancy="ec:4+2", storage_class="durable",
            create=True,
        )  # fmt: skip
        source = contents(0, COUNT, BLOCK_BYTES)
        with space.register(source) as region:
            assert space.put(keys(0, COUNT), region.blocks(), deadline=30).all_kept
        local.data_nodes[0].kill()
        wait_for("repair", lambda: is_repaired(local, 6), 120)
        for daemon in local.data_nodes[1:3]:
            daemon.kill()
        wait_for("word of the losses", lambda: bool(np.all(space.exists(keys(0, COUNT)))), 120)
        check_blocks(space, 0, COUNT)


@pytest.mark.full
def test_a_node_drains_although_another_is_lost_meanwhile() -> None:
    layout = holdfast.LocalLayout(
        data_nodes=5, arena_mib=32, flash_mib=256, down_after_ms=3_000, out_after_ms=OUT_AFTER_MS
    )
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        rig = ProcessRig(local)
        space = cluster.space(
            "kept", block_bytes=BLOCK_BYTES, redundancy="ec:2+1", storage_class="durable",
            create=True,
        )  # fmt: skip
        source = contents(0, COUNT, BLOCK_BYTES)
        with space.register(source) as region:
            assert space.put(keys(0, COUNT), region.blocks(), deadline=30).all_kept
        lost, leaving = local.data_nodes[:2]
        lost_id, leaving_id = rig.node_id(lost), rig.node_id(leaving)
        lost.kill()
        wait_for("silence", lambda: rig.node(lost_id).heartbeat_age_ms > 0.8 * OUT_AFTER_MS, 60)
        # Others take over from it only once they have the place of the one that is lost, too.
        leaving.pause()
        local.admin.drain_node(leaving_id)
        wait_for("loss", lambda: not rig.node(lost_id).groups, 60)
        leaving.resume()
        wait_for("an empty node", lambda: not rig.node(leaving_id).groups_to_move, 120)
        assert rig.node(leaving_id).state == pb.NODE_STATE_DRAINING
        leaving.kill()
        wait_for("word of the losses", lambda: bool(np.all(space.exists(keys(0, COUNT)))), 120)
        check_blocks(space, 0, COUNT)
