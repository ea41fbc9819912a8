"""The scan that compares metadata and chunks, and garbage collection while nodes are away."""

from __future__ import annotations

import json
import random
import shutil
from unittest import mock

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore import backup_file
from tests.support.metanode.backups import FILES, check_files, cluster, problems, restore, run, used
from tests.support.metanode.lost_disks import lose_disks, paused, state_of
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.slow]

RECORD = random.Random(1).randbytes(300_000)


def unreadable(volume, files):
    found = volume.batch.get(list(files), return_exceptions=True)
    return {path for path, got in zip(files, found, strict=True) if got != files[path]}


@pytest.mark.full
def test_exactly_the_unreadable_files_are_named_until_they_are_deleted():
    files = {f"a/{'long' * 120}/{name}": data for name, data in FILES.items()} | {"tiny": b"x"}
    with cluster(data_nodes=3) as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True, redundancy="mirror:2")
        volume.batch.put(files)
        volume.snapshot("monday")
        assert "0 degraded, 0 unavailable, 0 lost" in run(local, "scan")
        lose_disks(local, local.data_nodes[:2])
        wait_for("the background scan", lambda: "lost_data" in problems(local), 90)
        lost = unreadable(volume, files)
        assert 0 < len(lost) < len(FILES)
        report = json.loads(run(local, "scan", "--json", status=6))
        named = {(file["tenant"], file["volume"], file["path"]) for file in report["lost"]}
        assert named == {("local", name, path) for name in ("data", "data@monday") for path in lost}
        assert "data: lost" in run(local, "status", status=6)
        assert f"{2 * len(lost)} files are lost" in run(local, "doctor", status=6)

        # The loss is in the replicated state, so a new leader reports it before its first scan.
        with local.members[0].config_path.open("a") as config:
            config.write("chunks_in_memory = 4\n")  # The file ends with the table `scan`.
        local.members[0].restart()
        local.wait_for_members()
        assert local.admin.status().scan.lost_files == 2 * len(lost)
        local.wait_for_nodes(3)
        in_parts = json.loads(run(local, "scan", "--last", "--json", status=6))
        assert (in_parts["chunks"], in_parts["orphaned_bytes"]) == (len(FILES), 0)
        assert sorted(map(str, in_parts["lost"])) == sorted(map(str, report["lost"]))

        for node in local.data_nodes[:2]:
            node.stop()
        assert len(local.admin.scan().lost) == 2 * len(lost)
        for node in local.data_nodes[:2]:
            node.start()
        local.wait_for_nodes(3)

        volume.batch.delete(sorted(lost))
        volume.delete_snapshot("monday")
        wait_for("the rebuild", lambda: not local.admin.scan().summary.degraded_chunks, 90)
        assert not local.admin.scan().lost
        wait_for(
            "all nodes",
            lambda: not any(n.load.chunks_to_rebuild for n in local.admin.status().nodes),
            60,
        )
        assert "data: healthy" in run(local, "status")


def test_versions_uploads_and_records_are_named_too(tmp_path):
    with cluster() as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True)
        volume.objects.configure(versioning="enabled")
        old = volume.objects.put("report", FILES["f0"])
        upload = volume.create_upload("big")
        upload.put_part(1, FILES["f1"])
        topic = client.topic("events", create=True)
        topic.produce(b"inline")
        topic.produce(RECORD)
        volume.objects.put("report", b"tiny")
        other = client.volume("other", create=True)
        other.put("held", FILES["f3"])
        local.admin.backups.create(tmp_path / "backup")
        other.delete("held")
        lose_disks(local, local.data_nodes)
        volume.put("new", FILES["f2"])
        lost = local.admin.scan().lost
        assert local.admin.status().scan.lost_held_chunks == 1
        assert "backup_damaged" in problems(local)
        assert {(it.path, it.version, it.upload, it.topic, it.end_offset) for it in lost} == {
            ("report", old.version, "", "", 0),
            ("big", "", upload.id, "", 0),
            ("", "", "", "events", 2),
        }
        records = topic.read(0)
        assert next(records).value == b"inline"
        with pytest.raises(holdfast.Corrupt):
            next(records)


def test_a_node_that_is_down_degrades_data_and_loses_none():
    with cluster(data_nodes=3) as local, local.connect(timeouts=PATIENT) as client:
        client.volume("data", create=True, redundancy="mirror:2").batch.put(FILES)
        for node in local.data_nodes[:2]:
            node.stop()
        assert "data: degraded" in run(local, "status", status=6)
        found = local.admin.scan().summary
        assert found.degraded_chunks + found.unavailable_chunks == found.chunks == len(FILES)
        assert found.unavailable_chunks and not found.lost_chunks
        assert list(found.absent_nodes) == [1, 2]


@pytest.mark.full
def test_the_chunks_of_later_writes_are_freed_after_a_restore_has_been_finished(tmp_path):
    with cluster() as local:
        with local.connect(timeouts=PATIENT) as client:
            volume = client.volume("data", create=True)
            volume.batch.put(FILES)
            local.admin.backups.create(tmp_path / "backup")
            volume.put("later", random.Random(0).randbytes(16 << 20))
            kept = client.space(
                "new", block_bytes=1 << 20, storage_class="durable", create=True, force=True
            )
            assert kept.put([b"block"], kept.allocate(1 << 20).blocks()).all_kept
        restore(local, tmp_path / "backup")
        first = local.admin.scan().summary

        def scan_after_grace():
            found = local.admin.scan().summary
            assert (found.orphaned_bytes, found.deleted_bytes) == (16 << 20, 0)
            return found.started_at_ms > first.ended_at_ms + 7_000

        wait_for("two grace periods", scan_after_grace, 60)
        said = run(local, "backup", "finish", "--yes")
        assert "16.0 MiB of orphaned chunks" in said
        assert "1.0 MiB belong to spaces" in said
        wait_for("the freed flash", lambda: sum(used(local)) < 4 << 20, 90)
        with local.connect(timeouts=PATIENT) as client:
            check_files(client.volume("data"))


@pytest.mark.full
def test_garbage_does_not_wait_for_absent_nodes():
    with cluster(data_nodes=4) as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True, redundancy="ec:2+2")
        volume.batch.put(FILES)
        wait_for("the usage", lambda: min(used(local)) > 500_000, 30)
        for node in local.data_nodes[:3]:
            node.kill()
        volume.batch.delete(list(FILES))
        wait_for("the last node's freed flash", lambda: used(local)[3] < 50_000, 90)
        for node in local.data_nodes[:3]:
            node.start()
        local.wait_for_nodes(4)
        wait_for("everyone's freed flash", lambda: max(used(local)) < 50_000, 90)


def test_backups_are_taken_on_schedule_pruned_and_missed(tmp_path):
    with cluster(tmp_path / "kept") as local:
        with local.connect(timeouts=PATIENT) as client:
            client.volume("data", create=True).batch.put(FILES)
        wait_for("the missing backup", lambda: "backup" in problems(local), 30)
        folder, member = tmp_path / "backups", local.members[0]
        folder.write_text("in the way")
        with member.config_path.open("a") as config:
            config.write(f'\n[backup]\ndirectory = "{folder}"\ninterval_s = 2\nkeep_s = 6\n')
        member.restart()
        local.wait_for_members()
        wait_for("the failure", lambda: "backup_failed" in problems(local), 30)
        folder.unlink()
        folder.mkdir(exist_ok=True)
        (folder / "monday.hfb").write_text("the operator's own")
        first = min(wait_for("a backup", lambda: list(folder.glob("holdfast-*.hfb")), 30))
        wait_for("its removal", lambda: not first.exists(), 60)
        wait_for("no failure", lambda: "backup_failed" not in problems(local), 30)
        local.admin.backups.create(tmp_path / "beside.hfb")
        assert all(it.is_beside_metadata for it in local.admin.status().backups)
        assert "would be lost with it" in run(local, "status")
        with mock.patch.object(backup_file, "disks_of", return_value=["another machine:sda"]):
            local.admin.backups.create(tmp_path / "elsewhere.hfb")
        wait_for("no problems", lambda: "backup" not in problems(local), 30)
        assert (folder / "monday.hfb").exists()
        member.stop()
        restore(local, max(folder.glob("holdfast-*.hfb")))
        with local.connect(timeouts=holdfast.Timeouts(metadata_s=60, get_s=30)) as client:
            check_files(client.volume("data"))


def test_the_files_of_a_cluster_without_data_nodes_are_named_as_lost():
    with cluster() as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True)
        volume.batch.put({"large": FILES["f0"], "small": b"in the metadata"})
        local.data_nodes[0].kill()
        local.admin.remove_node(1, force=True)
        assert [it.path for it in local.admin.scan().lost] == ["large"]
        assert volume.get("small") == b"in the metadata"
        assert "job_crashed" not in problems(local)


@pytest.mark.full
def test_many_whole_orphans_are_kept_until_an_operator_approves(tmp_path):
    """The image and the data node's memory of the metadata go back together, so that only the
    chunks show what was lost."""
    with cluster() as local:
        daemons = [*local.members, *local.data_nodes]
        with local.connect(timeouts=PATIENT) as client:
            volume = client.volume("data", create=True)
            volume.put("early", FILES["f0"])
            for daemon in daemons:
                with paused(daemon):
                    shutil.copytree(state_of(daemon), tmp_path / daemon.name)
            volume.batch.put(FILES)
        for daemon in daemons:
            daemon.kill()
            shutil.rmtree(state_of(daemon))
            shutil.move(tmp_path / daemon.name, state_of(daemon))
        for daemon in daemons:
            daemon.start()
        local.wait_for_members()
        wait_for("the alarm", lambda: "unexplained_orphans" in problems(local), 90)
        assert "cannot explain 24 chunks" in run(local, "scan", status=6)
        assert "--delete-orphans" in run(local, "status", status=6)
        assert used(local)[0] > sum(map(len, FILES.values()))
        run(local, "scan", "--delete-orphans")
        wait_for("the freed flash", lambda: used(local)[0] < 200_000, 90)
        wait_for("no alarm", lambda: "unexplained_orphans" not in problems(local), 30)
        with local.connect(timeouts=PATIENT) as client:
            assert client.volume("data").get("early") == FILES["f0"]


@pytest.mark.full
def test_a_write_that_ended_at_its_quorum_is_degraded_until_the_node_is_back():
    settings = {"data_nodes": 3, "down_after_ms": 120_000}
    with cluster(**settings) as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True, redundancy="mirror:3")
        volume.put("first", FILES["f0"])
        local.admin.scan()

        def lacking():
            return [node.load.chunks_to_rebuild for node in local.admin.list_nodes().nodes]

        with paused(local.data_nodes[0]):
            volume.batch.put(FILES)
            wait_for("the report", lambda: sorted(lacking()) == [0, 0, len(FILES)], 30)
            assert "data: degraded" in run(local, "status")
        wait_for("the repair", lambda: not any(lacking()), 30)
        assert not local.admin.scan().summary.degraded_chunks


@pytest.mark.full
def test_missed_deletes_raise_no_alarm_while_another_node_is_away():
    files = {f"{copy}/{name}": data for copy in range(6) for name, data in FILES.items()}
    with cluster(data_nodes=3) as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True, redundancy="mirror:2")
        volume.batch.put(files)
        first, second, _ = local.data_nodes
        first.stop()
        volume.batch.delete(list(files))
        wait_for("the collection", lambda: max(used(local)[1:]) < 50_000, 90)
        second.stop()
        first.start()
        wait_for("the orphans", lambda: local.admin.scan().summary.orphaned_bytes, 60)
        until_ms = local.admin.scan().summary.ended_at_ms + 7_000

        def scan_after_grace():
            found = local.admin.scan().summary
            assert not found.unexplained_chunks
            return found.started_at_ms > until_ms

        wait_for("two grace periods", scan_after_grace, 60)
        second.start()
        local.wait_for_nodes(3)
        wait_for("the freed flash", lambda: max(used(local)) < 50_000, 90)
