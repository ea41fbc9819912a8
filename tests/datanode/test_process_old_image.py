"""A data node that starts from an old image of its disk."""

from __future__ import annotations

import json
import mmap
import random
import shutil
import subprocess

import pytest

from holdfast.local_cluster.waiting import wait_for
from tests.support.metanode.backups import FILES, check_files, cluster, restore
from tests.support.metanode.lost_disks import lose_disks
from tests.support.monitored_cluster import scrape
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.slow]

KEPT, DELETED, LATER = ([b"%s-%d" % (kind, n) for n in range(10)] for kind in (b"k", b"d", b"l"))


def copy(source, target):
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


def reported_mark(local):
    return local.admin.list_nodes().nodes[0].load.flash_mark


def take_old_image(local, image):
    """Copies the first node's flash, lets its mark rise, and returns the path of the flash."""
    node = local.data_nodes[0]
    flash = node.config_path.parent / "flash"
    wait_for("the mark", lambda: reported_mark(local), 30)
    node.stop()
    mark = reported_mark(local)
    copy(flash, image)
    node.start()
    local.wait_for_nodes(len(local.data_nodes))
    wait_for("a new mark", lambda: reported_mark(local) > mark, 30)
    return flash


def tombstones(node):
    ready = json.loads(next(node.config_path.parent.rglob("ready.json")).read_text())
    return scrape(ready["metrics_address"])("holdfast_datanode_flash_tombstones")


@pytest.mark.full
@pytest.mark.parametrize("was_replaced", [False, True])
def test_deleted_blocks_stay_deleted_although_their_tombstones_are_gone(tmp_path, was_replaced):
    with cluster(data_nodes=3) as local, local.connect(timeouts=PATIENT) as client:
        for each in local.data_nodes:
            with each.config_path.open("a") as config:
                config.write('\n[metrics]\nlisten = "127.0.0.1:0"\n')
                config.write("[workers]\nrebuild_interval_s = 5\n")
            each.restart()
        local.wait_for_nodes(3)
        options = {"block_bytes": 4096, "storage_class": "durable", "create": True}
        mirror = client.space("mirror", redundancy="mirror:3", **options)
        single = client.space("single", redundancy="single", force=True, **options)
        region = mirror.allocate(4096 * 10)
        for space, keys in ((mirror, KEPT), (mirror, DELETED), (single, KEPT)):
            assert space.put(keys, region.blocks()).all_kept
        node, peers = local.data_nodes[0], local.data_nodes[1:]
        flash = node.config_path.parent / "flash"
        node.pause()
        copy(flash, tmp_path / "image")
        node.resume()
        if was_replaced:
            wait_for("the mark", lambda: reported_mark(local), 30)
            lose_disks(local, [node])
        wait_for("a later put", lambda: mirror.put(LATER, region.blocks()).all_kept, 60)
        mirror.delete(DELETED)
        assert all(map(tombstones, local.data_nodes))
        wait_for("forgotten tombstones", lambda: not any(map(tombstones, local.data_nodes)), 120)
        for each in local.data_nodes:
            each.stop()
        flash.unlink()
        shutil.move(tmp_path / "image", flash)

        node.log_path.unlink()  # The rebuild after the loss of the disk has logged the same words.
        node.start()
        wait_for("the refusal", lambda: "need the confirmation" in node.log_path.read_text(), 60)
        assert not any(mirror.exists(DELETED, deadline=5))
        for each in peers:
            each.start()
        local.wait_for_nodes(3)
        wait_for("the rebuild", lambda: "finished rebuilding" in node.log_path.read_text(), 60)
        wait_for("the only copies", lambda: all(single.exists(KEPT)), 60)
        for each in peers:
            each.stop()
        wait_for("the blocks", lambda: all(mirror.exists(KEPT + LATER)), 60)
        assert not any(mirror.exists(DELETED))


def test_an_old_image_brings_lost_files_back(tmp_path):
    with cluster(data_nodes=2) as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True, redundancy="mirror:2")
        volume.batch.put(FILES)
        node = local.data_nodes[0]
        flash = take_old_image(local, tmp_path / "image")
        lose_disks(local, local.data_nodes)
        volume.put("later", FILES["f1"])
        wait_for("no degraded file", lambda: not local.admin.scan().summary.degraded_chunks, 60)
        assert len(local.admin.scan().lost) == len(FILES)
        node.stop()
        shutil.move(tmp_path / "image", flash)
        node.start()
        local.wait_for_nodes(2)
        wait_for("the files", lambda: not local.admin.scan().lost, 60)
        check_files(volume)


@pytest.mark.full
def test_the_last_copy_of_a_block_that_rotted_elsewhere_is_not_purged(tmp_path):
    with cluster(data_nodes=2) as local, local.connect(timeouts=PATIENT) as client:
        options = {"block_bytes": 4096, "storage_class": "durable", "create": True}
        space = client.space("mirror", redundancy="mirror:2", **options)
        block, read = bytearray(random.Random(1).randbytes(4096)), bytearray(4096)
        assert space.put([b"key"], space.register(block).blocks()).all_kept
        target = space.register(read).blocks()
        node, peer = local.data_nodes
        flash = take_old_image(local, tmp_path / "image")
        local.admin.backups.create(tmp_path / "backup")
        peer.stop()
        node.stop()
        with (peer.config_path.parent / "flash").open("r+b") as file:
            image = mmap.mmap(file.fileno(), 0)
            image[image.find(block[2000:2032])] ^= 1
            image.close()
        peer.start()

        def has_dropped_it():
            assert not space.get([b"key"], target, deadline=2).hit_mask.any()
            return local.admin.list_nodes().nodes[1].load.corrupt

        wait_for("the corruption", has_dropped_it, 60)
        peer.restart()
        node.start()
        restore(local, tmp_path / "backup")  # The metadata forgets the corruption.
        node.stop()
        wait_for("its report", lambda: local.admin.list_nodes().nodes[1].load.had_corruption, 30)
        shutil.move(tmp_path / "image", flash)
        node.start()
        wait_for("the refusal", lambda: "to corruption" in node.log_path.read_text(), 60)
        node.stop()
        config = node.config_path.read_text()
        node.config_path.write_text(config.replace("[flash]", "[flash]\naccept_old_image = true"))
        node.start()
        wait_for("the block", lambda: all(space.get([b"key"], target).hit_mask), 60)
        assert read == block
