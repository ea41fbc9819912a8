"""A drive says which data node it belongs to."""

import os
import shutil
import subprocess
from contextlib import ExitStack

import pytest

from holdfast.local_cluster.waiting import wait_for
from tests.support.metanode.backups import FILES, check_files, cluster
from tests.support.metanode.lost_disks import flash_of, state_of
from tests.support.patience import PATIENT
from tests.support.privileges import lacking

pytestmark = [pytest.mark.process, pytest.mark.slow]


def refusal_of(node):
    """Starts a node that must exit, leave its drive as it is, and not advise erasing it."""
    before = flash_of(node).read_bytes()
    node.start()
    wait_for("the node's exit", lambda: not node.running, 120)
    said = node.log_tail().splitlines()[-1]
    assert node.exit_code > 0
    assert flash_of(node).read_bytes() == before
    assert not any(word in said for word in ("wipe", "erase", "zero", "blkdiscard", "delete"))
    return said


def node_ids(local):
    return sorted(node.id for node in local.admin.list_nodes().nodes)


def test_swapped_drives_are_refused_until_the_hosts_are_reinstalled():
    with cluster(data_nodes=2, flash_mib=64) as local:
        with local.connect(timeouts=PATIENT) as client:
            client.volume("data", create=True, redundancy="single").batch.put(FILES)
        for node in local.data_nodes:
            node.stop()
        first, second = map(flash_of, local.data_nodes)
        spare = first.rename(first.with_name("spare"))
        second.rename(first)
        spare.rename(second)
        for node in local.data_nodes:
            assert "return the drive to its node" in refusal_of(node)
            shutil.rmtree(state_of(node))
        for node in local.data_nodes:
            node.start()
        with local.connect(timeouts=PATIENT) as client:
            local.wait_for_nodes(2)
            check_files(client.volume("data"))
        assert node_ids(local) == [1, 2]


@pytest.mark.full
def test_a_copy_of_the_drive_of_a_running_node_is_refused():
    with cluster(data_nodes=2, flash_mib=64) as local:
        running, other = local.data_nodes
        (own,) = (it.id for it in local.admin.list_nodes().nodes if it.host == "data-1")
        other.stop()
        shutil.rmtree(state_of(other))
        shutil.copyfile(flash_of(running), flash_of(other))
        other.start()
        # It tries for its whole join deadline, a minute, because the other node may have ended.
        wait_for("the node's exit", lambda: not other.running, 120)
        assert "which is running on host data-1" in other.log_tail()
        assert [it.host for it in local.admin.list_nodes().nodes if it.id == own] == ["data-1"]
        assert node_ids(local) == [1, 2]


@pytest.mark.full
@pytest.mark.parametrize("is_reinstalled", [False, True])
def test_the_drive_of_a_removed_node_is_kept(is_reinstalled):
    with cluster(flash_mib=64) as local:
        (node,) = local.data_nodes
        node.stop()
        local.admin.remove_node(1, force=True)
        if is_reinstalled:
            shutil.rmtree(state_of(node))
        assert "was removed from the cluster" in refusal_of(node)
        assert node_ids(local) == []


@pytest.mark.full
def test_the_drive_of_another_cluster_is_refused():
    with cluster(flash_mib=64) as local, cluster(flash_mib=64) as other:
        (node,), (stranger,) = local.data_nodes, other.data_nodes
        node.stop()
        stranger.stop()
        shutil.copyfile(flash_of(stranger), flash_of(node))
        assert "belongs to cluster" in refusal_of(node)
        shutil.rmtree(state_of(node))
        assert "cluster" in refusal_of(node)
        assert node_ids(local) == [1]


def test_a_drive_with_a_signature_behind_its_blank_start_is_refused():
    with cluster(flash_mib=64) as local:
        (node,) = local.data_nodes
        node.stop()
        with flash_of(node).open("wb") as drive:
            drive.truncate(64 << 20)
            drive.seek((64 << 10) + 64)
            drive.write(b"_BHRfS_M")
        assert "holds btrfs" in refusal_of(node)


@pytest.mark.full
def test_a_blank_device_is_refused_while_another_program_has_claimed_it(tmp_path):
    (image := tmp_path / "image").write_bytes(bytes(64 << 20))
    made = subprocess.run(["losetup", "--find", "--show", image], capture_output=True, text=True)
    if made.returncode:
        lacking("needs the right to make a loop device")
    with ExitStack() as stack, cluster(flash_mib=64) as local:
        stack.callback(subprocess.run, ["losetup", "--detach", device := made.stdout.strip()])
        (node,) = local.data_nodes
        node.stop()
        flash_of(node).unlink()
        flash_of(node).symlink_to(device)
        claim = os.open(device, os.O_RDONLY | os.O_EXCL)
        try:
            assert "in use by another process, or is mounted" in refusal_of(node)
        finally:
            os.close(claim)
        node.start()
        local.wait_for_nodes(1)
