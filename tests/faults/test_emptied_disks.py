"""A data node returns with an empty disk, on real daemons."""

import os
import re

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import meta_pb2 as pb
from tests.support.client.command_runner import runner
from tests.support.faults.sick_cluster import node_id_of
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.full]
WAIT_S = 240
SLOWLY = "\n[workers]\nrebuild_mib_per_s = 1\n"


def fill(local, cluster, redundancy, count):
    files = {f"f{number}": os.urandom(1 << 17) for number in range(count)}
    volume = cluster.volume("data", create=True, redundancy=redundancy)
    volume.batch.put(files)
    wait_for("redundancy", lambda: is_redundant(local), WAIT_S)
    return volume, files


def is_redundant(local):
    summary = local.admin.scan().summary
    return not (summary.degraded_chunks or summary.unavailable_chunks or summary.lost_chunks)


def info_of(local, node_id):
    return next(it for it in local.admin.list_nodes().nodes if it.id == node_id)


def states_of(local):
    return [it.state for it in local.admin.list_nodes().nodes]


def is_filled(local, node_id):
    nodes = local.admin.list_nodes().nodes
    is_quiet = not any(it.groups_to_move or it.load.is_flash_incomplete for it in nodes)
    return is_quiet and info_of(local, node_id).groups and is_redundant(local)


def swap_disk(daemon, *, back=False):
    """Exchanges the flash for an empty one, or for the one that was set aside before."""
    flash, aside = (daemon.config_path.with_name(name) for name in ("flash", "flash.aside"))
    daemon.kill()
    aside.replace(flash) if back else flash.replace(aside)
    daemon.start()


def layout(nodes, **settings):
    return holdfast.LocalLayout(data_nodes=nodes, arena_mib=32, flash_mib=128, **settings)


@pytest.mark.heavy
@pytest.mark.parametrize("redundancy", ["ec:2+2", "mirror:3"])
def test_the_others_rebuild_first_and_the_new_disk_is_filled_afterwards(tmp_path, redundancy):
    with (
        holdfast.LocalCluster(layout(6, metadata_nodes=3)) as local,
        local.connect(timeouts=PATIENT) as cluster,
    ):
        for node in local.data_nodes:
            node.config_path.write_text(node.config_path.read_text() + SLOWLY)
        local.restart()
        volume, files = fill(local, cluster, redundancy, 700)
        run, node_id = runner(local, tmp_path / "context.toml"), node_id_of(local.data_nodes[0])
        swap_disk(local.data_nodes[0])

        def shows_progress():
            text = run("status", expect=None).stdout
            pattern = r"rebuilding \d+ chunks on [2-5] nodes: about \d+ \w+ remaining"
            return re.search(pattern, text) and f"empty disk of data node {node_id}" in text

        wait_for("the time remaining", shows_progress, WAIT_S)
        local.admin.transfer_leader(local.admin.status().leader_id % 3 + 1)
        wait_for("new groups", lambda: info_of(local, node_id).groups, WAIT_S)
        assert is_redundant(local)
        wait_for("the filling", lambda: is_filled(local, node_id), WAIT_S)
        assert info_of(local, node_id).load.durable_used_bytes > 10 << 20
        assert not [it for it in local.admin.status().problems if it.check == "rebuild"]
        for node in local.data_nodes[1:3]:
            node.kill()
        assert volume.batch.get(files) == list(files.values())


def test_a_node_that_no_other_can_replace_rebuilds_in_place():
    with holdfast.LocalCluster(layout(4)) as local, local.connect(timeouts=PATIENT) as cluster:
        volume, files = fill(local, cluster, "ec:2+2", 100)
        node_id = node_id_of(local.data_nodes[0])
        swap_disk(local.data_nodes[0])
        local.wait_for_nodes(4)
        wait_for("the rebuild", lambda: is_filled(local, node_id), WAIT_S)
        assert "empty disk" not in local.members[0].log_path.read_text()
        assert volume.batch.get(files) == list(files.values())


@pytest.mark.heavy
def test_a_disk_that_returns_after_its_groups_have_moved_brings_the_last_copies_back():
    with holdfast.LocalCluster(layout(8)) as local, local.connect(timeouts=PATIENT) as cluster:
        volume, files = fill(local, cluster, "mirror:2", 100)
        first, second = local.data_nodes[:2]
        node_id = node_id_of(first)
        second.kill()
        alone = {f"alone{number}": os.urandom(20_000) for number in range(400)}
        volume.batch.put(alone)
        first.kill()
        second.start()
        wait_for(
            "the return",
            lambda: (
                states_of(local).count(pb.NODE_STATE_UP) == 7
                and info_of(local, node_id).state == pb.NODE_STATE_DOWN
            ),
            WAIT_S,
        )
        first.config_path.write_text(first.config_path.read_text() + SLOWLY)
        swap_disk(first)

        def has_moved():
            was_relieved = "empty disk" in local.members[0].log_path.read_text()
            nodes = local.admin.list_nodes().nodes
            return (
                was_relieved
                and info_of(local, node_id).groups
                and not any(it.groups_to_move for it in nodes)
            )

        wait_for("the rebuild", has_moved, WAIT_S)
        assert local.admin.scan().summary.lost_files
        swap_disk(first, back=True)
        wait_for("the lost files", lambda: is_filled(local, node_id), WAIT_S)
        files |= alone
        assert volume.batch.get(files) == list(files.values())


@pytest.mark.heavy
@pytest.mark.parametrize("write_quorum", [1, 2])
def test_a_disk_that_returns_keeps_the_last_copies_of_kv_blocks(write_quorum):
    with holdfast.LocalCluster(layout(5)) as local, local.connect(timeouts=PATIENT) as cluster:
        options = {"storage_class": "durable", "write_quorum": write_quorum, "force": True}
        space = cluster.space("kv", block_bytes=4096, redundancy="mirror:2", create=True, **options)
        keys, region = [b"%d" % number for number in range(300)], space.allocate(300 * 4096)
        first, second = local.data_nodes[:2]
        node_id, other_id = node_id_of(first), node_id_of(second)
        incarnation = info_of(local, node_id).incarnation
        if write_quorum == 1:
            second.kill()
        wait_for("the blocks", lambda: space.put(keys, region.blocks()).all_kept, WAIT_S)
        wait_for("the mark", lambda: info_of(local, node_id).load.flash_mark, WAIT_S)
        second.kill()
        swap_disk(first)
        wait_for("a new flash", lambda: info_of(local, node_id).incarnation != incarnation, WAIT_S)
        if write_quorum == 1:
            second.start()
        else:
            local.admin.remove_node(other_id, force=True)
        wait_for("the rebuild", lambda: "finished rebuilding" in first.log_path.read_text(), WAIT_S)
        assert not all(space.exists(keys))
        swap_disk(first, back=True)
        wait_for("the refusal", lambda: "accept_old_image" in first.log_path.read_text(), WAIT_S)
        config = first.config_path.read_text()
        first.config_path.write_text(config.replace("[flash]", "[flash]\naccept_old_image = true"))
        first.restart()
        wait_for("the blocks", lambda: all(space.exists(keys)), WAIT_S)
        wait_for("the moves", lambda: is_filled(local, node_id), WAIT_S)
        first.kill()
        wait_for("the copies", lambda: all(space.exists(keys)), WAIT_S)


@pytest.mark.heavy
@pytest.mark.parametrize("second_node", ["emptied at once", "emptied later", "returns"])
def test_no_two_owners_keep_the_same_shard_after_a_rebuild_in_place(second_node):
    """The test ends long before the periodic survey, which would also find such shards."""
    with holdfast.LocalCluster(layout(4)) as local, local.connect(timeouts=PATIENT) as cluster:
        volume, files = fill(local, cluster, "ec:2+2", 150)
        first, second, *others = local.data_nodes
        node_id = node_id_of(first)
        before = info_of(local, node_id)
        local.admin.set_node_weight(node_id, 3 * before.weight)
        wait_for("reordered owners", lambda: info_of(local, node_id).groups > before.groups, WAIT_S)
        wait_for("the moves", lambda: is_filled(local, node_id), WAIT_S)
        for node in (first, second):
            node.config_path.write_text(node.config_path.read_text() + SLOWLY)
        known = len(first.log_path.read_text())
        if second_node != "emptied later":
            second.kill()
        swap_disk(first)
        if second_node != "emptied at once":
            wait_for(
                "a plan", lambda: "chunks missing" in first.log_path.read_text()[known:], WAIT_S
            )
        second.start() if second_node == "returns" else swap_disk(second)
        local.wait_for_nodes(4)
        wait_for("the rebuild", lambda: is_filled(local, node_id), WAIT_S)
        for node in others:
            node.kill()
        assert volume.batch.get(files) == list(files.values())
