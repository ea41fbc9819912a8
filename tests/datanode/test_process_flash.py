"""Real data nodes with flash: what was written survives kill -9 and a restart of the whole cluster,
and what was deleted stays deleted."""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest

import holdfast
from holdfast.local_cluster.local_cluster import LocalCluster
from tests.support.client.blocks import keys, put_blocks
from tests.support.datanode.process_rig import Blocks, ProcessRig
from tests.support.datanode.waiting import wait_for
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process

COUNT = 200


@pytest.fixture
def rig(daemons) -> Iterator[ProcessRig]:
    layout = holdfast.LocalLayout(data_nodes=1, arena_mib=32, flash_mib=64)
    with LocalCluster(layout) as local:
        yield ProcessRig(local)


def test_blocks_survive_kill_9_and_deleted_ones_stay_away(rig: ProcessRig) -> None:
    (daemon,) = rig.local.data_nodes
    with rig.local.connect(timeouts=PATIENT) as cluster:
        blocks = Blocks(cluster, COUNT)
        assert blocks.put() == COUNT
        deleted = blocks.keys[:20]
        rig.local.restart()
        # In good order; the client notices by itself that the node is back.
        wait_for(lambda: blocks.found() == COUNT)
        assert blocks.space.delete(deleted).deleted == len(deleted)
        before = rig.ready(daemon)["incarnation"]
        daemon.kill()
        daemon.start()
        wait_for(lambda: blocks.space.match(blocks.keys[20:]) == COUNT - 20, 120)
        assert rig.ready(daemon)["incarnation"] == before, "its store is the same"
        # A node that has joined again is down in the map for a moment, and a cache then misses.
        wait_for(lambda: blocks.found() == COUNT - 20)
        assert blocks.space.exists(deleted).count == 0


def test_an_older_copy_of_its_own_flash_brings_nothing_back_that_was_deleted() -> None:
    layout = holdfast.LocalLayout(data_nodes=2, arena_mib=32, flash_mib=64)
    with LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        space = cluster.space("older", block_bytes=4096, redundancy="mirror:2", create=True)
        put_blocks(space, 0, 40)
        node = local.data_nodes[0]
        flash = node.config_path.parent / "flash"
        node.stop()
        shutil.copyfile(flash, flash.with_name("older"))
        node.start()
        local.wait_for_nodes(2)
        wait_for(lambda: space.delete(keys(0, 20)).deleted == 20, 120)
        put_blocks(space, 40, 20)
        node.stop()
        flash.with_name("older").replace(flash)
        node.start()
        local.wait_for_nodes(2)
        local.data_nodes[1].kill()
        # What is left is the node with the older copy.
        wait_for(lambda: space.match(keys(20, 20)) == 20, 120)
        assert space.exists(keys(0, 20)).count == 0
