"""Backups of a running cluster, and what a restore keeps, through the commands of the manual."""

from __future__ import annotations

import contextlib
import json
import random
import shutil
import subprocess
import tempfile
import tomllib

import pytest
import tomli_w

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.metanode.backups import FILES, check_files, cluster, problems, restore, run, used
from tests.support.metanode.lost_disks import state_of
from tests.support.patience import PATIENT
from tests.support.privileges import lacking, require_root

pytestmark = [pytest.mark.process, pytest.mark.slow]


def held(local):
    return [backup.held_bytes for backup in local.admin.status().backups]


@pytest.mark.full
def test_a_restore_finds_data_that_has_moved_and_deletes_nothing_until_it_is_finished(tmp_path):
    backup = tmp_path / "first.hfb"
    with cluster(data_nodes=3) as local:
        with local.connect(timeouts=PATIENT) as client:
            client.volume("old", create=True, redundancy="mirror:2").batch.put(FILES)
            run(local, "backup", "create", backup)
            local.admin.drain_node(3)
            wait_for("the drain", lambda: not used(local)[2], 120)
            before = sum(used(local))
            later = client.space("later", block_bytes=1 << 16, redundancy="mirror:2",
                                 storage_class="durable", create=True)  # fmt: skip
            with later.allocate(64 << 16) as region:
                assert later.put([b"%d" % n for n in range(64)], region.blocks()).all_kept
        restore(local, backup, restart_nodes=True)
        assert "recovery mode" in run(local, "status")
        with local.connect(timeouts=PATIENT) as client:
            check_files(client.volume("old"))
            wait_for("the later space", lambda: sum(used(local)) > before + (6 << 20), 60)
            run(local, "backup", "finish", "--yes")
            wait_for("its deletion", lambda: sum(used(local)) < before + (2 << 20), 60)
            check_files(client.volume("old"))
        assert "not in recovery mode" in run(local, "backup", "finish", "--yes", status=1)


@pytest.mark.full
def test_a_backup_holds_deleted_files_and_merged_records_until_it_is_released(tmp_path):
    values = [bytes([number]) * 500 for number in range(20)]
    with cluster() as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True)
        topic = client.topic("orders", create=True, partitions=1)
        for value in values:
            topic.produce(value)
        wait_for("the first merge", lambda: sum(used(local)), 60)
        volume.batch.put(FILES)
        first = local.admin.backups.create(tmp_path / "first")
        second = local.admin.backups.create(tmp_path / "second")
        topic.produce(b"one more")
        wait_for("the second merge", lambda: held(local)[1], 60)
        volume.put("later", random.Random(0).randbytes(8 << 20))
        wait_for("the later file", lambda: sum(used(local)) > 8 << 20, 60)
        for path in [*FILES, "later"]:
            volume.delete(path)
        local.admin.backups.release(second.id)
        # No backup refers to the later file, so collection has passed all the others.
        wait_for("collection", lambda: sum(used(local)) < 4 << 20, 60)
        (listed,) = json.loads(run(local, "backup", "list", "--json"))
        assert listed["id"] == first.id
        assert 24 * 60_000 < listed["held_bytes"] < 2 << 20

        restore(local, tmp_path / "first")
        check_files(volume)
        assert [record.value for record in topic.read(0)] == values
        local.admin.backups.finish_recovery()
        for path in FILES:
            volume.delete(path)
        run(local, "backup", "release", first.id)
        wait_for("the release", lambda: sum(used(local)) < 1 << 19, 60)


def test_no_identifier_is_reused_even_by_a_second_restore_of_one_backup(tmp_path):
    backup, etags, offsets, lost = tmp_path / "backup", set(), set(), []
    with cluster() as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True)
        topic = client.topic("events", create=True, partitions=1)
        topic.produce(b"kept")
        consumer = topic.consumer()
        assert len(consumer.poll(wait_s=30)) == 1
        local.admin.backups.create(backup)
        for life in range(3):
            if life:
                restore(local, backup)
            with local.connect(timeouts=PATIENT) as fresh:
                created = fresh.volume(f"volume-{life}", create=True)
                created.put("tmp/file", b"x")
                for handle in lost:
                    with pytest.raises(holdfast.NotFound):
                        handle.delete("tmp", recursive=True)
                assert created.exists("tmp/file")
            lost.append(client.volume(f"volume-{life}"))
            etags.add(volume.put("state", b"%d" % life).etag)
            topic.produce(b"%d" % life)
            (record,) = consumer.poll(wait_s=30)
            assert record.value == b"%d" % life
            offsets.add(record.offset)
        assert len(etags) == len(offsets) == 3
        local.admin.backups.finish_recovery()
        wait_for("a merge", lambda: sum(used(local)), 60)
        assert [(it.offset, it.value) for it in topic.read(0)] == [
            (0, b"kept"),
            (max(offsets), b"2"),
        ]
        assert [it.value for it in topic.read(0, end=5)] == [b"kept"]


@pytest.mark.full
def test_a_lost_topic_or_volume_that_is_created_again_leaves_no_silent_gap(tmp_path):
    with cluster() as local, local.connect(timeouts=PATIENT) as client:

        def write(count):
            with local.connect(timeouts=PATIENT) as fresh:
                topic = fresh.topic("events", create=True, partitions=1)
                volume = fresh.volume("data", create=True)
                for number in range(count):
                    _, offset = topic.produce(b"%d" % number)
                    volume.put(f"f{number}", b"x")
                return offset, volume.info().position

        local.admin.backups.create(tmp_path / "first")
        offset, position = write(2)
        restore(local, tmp_path / "first")
        write(3)
        assert len(list(client.topic("events").read(0, start=offset + 1))) == 3
        with pytest.raises(holdfast.Expired, match="restored from a backup"):
            client.volume("data").changes_page(position)

        # A follower of a volume that is idle between two restores has lost nothing.
        idle = client.volume("idle", create=True, changes_kept=2)
        position = idle.info().position
        local.admin.backups.finish_recovery()
        local.admin.backups.create(tmp_path / "second")
        restore(local, tmp_path / "second")
        idle.put("f0", b"x")
        assert [it.path for it in idle.changes_page(position).changes] == ["f0"]
        idle.batch.put({"f1": b"x", "f2": b"x", "f3": b"x"})
        assert [it.path for it in idle.changes()] == ["f2", "f3"]


@pytest.mark.full
def test_bad_files_and_a_running_member_are_refused(tmp_path):
    with cluster() as local:
        backup, bad = tmp_path / "backup", tmp_path / "bad"
        local.admin.backups.create(backup)
        assert backup.stat().st_mode & 0o077 == 0
        with pytest.raises(holdfast.AlreadyExists):
            local.admin.backups.create(backup)
        with pytest.raises(holdfast.InvalidArgument, match="cannot write"):
            local.admin.backups.create(tmp_path / "absent" / "backup")
        assert len(held(local)) == 1
        whole = backup.read_bytes()
        config = ("--config", local.members[0].config_path, "--force")
        for content, words in (
            (whole[:-1], "damaged or incomplete"),
            (whole[:-9] + bytes([whole[-9] ^ 1]) + whole[-8:], "damaged or incomplete"),
            (whole[:30], "header"),
            (whole, "stop it first"),
        ):
            bad.write_bytes(content)
            assert words in run(local, "backup", "restore", bad, *config, status=1)


@pytest.mark.full
def test_one_command_revokes_the_keys_that_a_restore_brought_back(tmp_path):
    with cluster() as local:
        with local.connect(timeouts=PATIENT) as client:
            old = client.keys.create()
        local.admin.backups.create(tmp_path / "backup")
        restore(local, tmp_path / "backup")
        with local.connect(timeouts=PATIENT) as client:
            new = client.keys.create()
        tenant, api_key = run(local, "backup", "revoke-keys", "--yes").split()

        def volumes(key):
            with holdfast.connect(local.address, tenant=tenant, key=key, timeouts=PATIENT) as it:
                return list(it.volumes())

        assert volumes(api_key) == []
        for revoked in (old.token, local.key, new.token):  # The restored API key has made `new`.
            with pytest.raises(holdfast.Unauthenticated):
                volumes(revoked)


def test_restored_keys_are_off_until_an_operator_has_chosen(tmp_path):
    with cluster() as local:

        def volumes(key, timeouts=PATIENT):
            options = {"tenant": local.tenant, "key": key, "timeouts": timeouts}
            with holdfast.connect(local.address, **options) as it:
                return list(it.volumes())

        with local.connect(timeouts=PATIENT) as client:
            leaked = client.keys.create()
            local.admin.backups.create(tmp_path / "backup")
            client.keys.revoke(leaked.id)
        restore(local, tmp_path / "backup", keep_keys=False)
        with pytest.raises(holdfast.HoldfastError, match="its keys are off"):
            volumes(leaked.token, holdfast.Timeouts(metadata_s=1))
        with pytest.raises(holdfast.FailedPrecondition, match="backup keep-keys"):
            local.admin.backups.finish_recovery()
        _, api_key = run(local, "backup", "revoke-keys", "--yes").split()
        assert volumes(api_key) == []
        with pytest.raises(holdfast.Unauthenticated):
            volumes(leaked.token)
        assert not local.admin.backups.finish_recovery().is_recovering


@pytest.mark.full
def test_data_nodes_refuse_open_clients_while_the_keys_are_off(tmp_path):
    with cluster() as local, local.connect(timeouts=PATIENT) as client:
        space = client.space("kv", block_bytes=4096, create=True)
        blocks = space.allocate(4096).blocks()
        assert space.put([b"key"], blocks).all_kept

        def is_served():
            with contextlib.suppress(holdfast.HoldfastError):
                return space.get([b"key"], blocks).all_hit

        local.admin.backups.create(tmp_path / "backup")
        restore(local, tmp_path / "backup", keep_keys=False)
        wait_for("the refusal", lambda: not is_served(), 30)
        local.admin.backups.keep_restored_keys()
        wait_for("the block", is_served, 60)


@pytest.fixture
def small_disk(tmp_path):
    """It has room for many backups of a small state, but not for the log at its longest."""
    (disk := tmp_path / "disk").mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=48m", "disk", disk]).returncode:
        lacking("needs the right to mount a tmpfs")
    yield disk
    subprocess.run(["umount", "--lazy", disk], check=True)


@pytest.mark.full
def test_backups_leave_a_reserve_and_expired_ones_go_first(tmp_path, small_disk):
    with cluster() as local:
        (member,), folder = local.members, small_disk / "backups"
        name = f"holdfast-{local.admin.status().cluster_id.hex()[:8]}-20200101T000000Z"
        folder.mkdir()
        for number in (1, 2):
            (folder / f"{name}-{number}.hfb").write_text("expired")
        member.stop()
        settings = tomllib.loads(member.config_path.read_text())
        settings |= {"backup": {"directory": str(folder)}}
        settings["member"]["data"] = str(shutil.move(state_of(member), small_disk))
        member.config_path.write_text(tomli_w.dumps(settings))
        member.start()
        local.wait_for_members()
        wait_for("the report", lambda: {"backup_failed", "metadata_disk"} <= problems(local), 30)
        assert [path.name for path in folder.iterdir()] == [f"{name}-2.hfb"]
        with pytest.raises(holdfast.FailedPrecondition, match="for its log and checkpoints"):
            local.admin.backups.create(tmp_path / "backup")
        assert not local.admin.status().backups


def is_beside_metadata(local, path):
    made = local.admin.backups.create(path)
    (backup,) = (it for it in local.admin.status().backups if it.id == made.id)
    return backup.is_beside_metadata


@pytest.fixture
def drive(tmp_path):
    """Yields the folders at which two partitions of a new drive are mounted."""

    def call(*command):
        return subprocess.check_output(list(map(str, command)), text=True, timeout=60).strip()

    require_root("mount the partitions of a loop device")
    sectors, folders = 8 << 20, [tmp_path / "first", tmp_path / "second"]
    call("truncate", "--size", 3 * sectors * 512, tmp_path / "image")
    with contextlib.ExitStack() as stack:
        device = call("losetup", "--find", "--show", "--partscan", tmp_path / "image")
        stack.callback(call, "losetup", "--detach", device)
        for number, folder in enumerate(folders, 1):
            folder.mkdir()
            call("addpart", device, number, number * sectors, sectors)
            call("mkfs.ext4", "-q", f"{device}p{number}")
            call("mount", f"{device}p{number}", folder)
            stack.callback(call, "umount", folder)
        yield folders


@pytest.mark.full
def test_a_backup_on_any_partition_of_the_drive_of_a_follower_does_not_count(drive):
    with cluster(metadata_nodes=3) as local:
        assert not is_beside_metadata(local, drive[1] / "before.hfb")
        leader = local.leader()
        follower = next(it for it in local.members if it is not leader)
        follower.stop()
        state = follower.config_path.parent / "state"
        state.symlink_to(shutil.move(state, drive[0] / "state"))
        follower.start()
        local.wait_for_members()
        wait_for("its greeting", lambda: is_beside_metadata(local, drive[1] / "after.hfb"), 30)
        assert follower is not local.leader()


def test_a_backup_in_memory_does_not_count():
    with tempfile.TemporaryDirectory(dir="/dev/shm") as memory, cluster() as local:
        assert is_beside_metadata(local, f"{memory}/backup.hfb")
