"""Hosts that are away for maintenance, and nodes that are drained for good."""

import json

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.backups import FILES, check_files, cluster, restore, run
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.slow]


def info_of(local, daemon):
    return next(it for it in local.admin.list_nodes().nodes if it.host == daemon.name)


def test_maintenance_is_refused_if_data_would_be_unreadable():
    with cluster(data_nodes=3) as local, local.connect(timeouts=PATIENT) as client:
        client.volume("data", create=True, redundancy="mirror:2").batch.put(FILES)
        said = run(local, "node", "maintenance", "data-1", "--for", "2h")
        assert "host data-1 is in maintenance until" in said
        assert said in run(local, "status")
        with pytest.raises(holdfast.FailedPrecondition, match=r"mirror:2 .* data-2, beside data-1"):
            local.admin.set_maintenance("data-2", 60)
        with pytest.raises(holdfast.NotFound, match="the hosts are data-1, data-2, data-3"):
            local.admin.set_maintenance("data-9", 60)
        with pytest.raises(holdfast.InvalidArgument, match="at most 7 days"):
            local.admin.set_maintenance("data-1", 8 * 86_400)
        assert {*local.admin.set_maintenance("data-2", 60, force=True)} == {"data-1", "data-2"}
        run(local, "node", "maintenance", "data-1", "--end")
        nodes = json.loads(run(local, "status", "--json"))["nodes"]
        assert [it["host"] for it in nodes if it["maintenance_until_ms"]] == ["data-2"]


@pytest.mark.full
def test_a_host_in_maintenance_is_not_marked_out_until_that_ends():
    times = {"heartbeat_interval_ms": 200, "down_after_ms": 2_000, "out_after_ms": 3_000}
    with cluster(data_nodes=5, **times) as local:
        away, failed, *_ = local.data_nodes
        local.admin.set_maintenance(away.name, 600)
        away.kill()
        local.members[0].restart()
        failed.kill()
        local.wait_for_members()
        wait_for("the other node", lambda: info_of(local, failed).state == meta.NODE_STATE_OUT, 60)
        assert info_of(local, away).state == meta.NODE_STATE_DOWN
        failed.start()
        local.admin.set_maintenance(away.name, 1)
        wait_for("the end", lambda: info_of(local, away).state == meta.NODE_STATE_OUT, 60)
        assert not info_of(local, away).maintenance_until_ms


@pytest.mark.full
def test_a_cluster_shrinks_once_no_old_copy_needs_the_node(tmp_path):
    with cluster(data_nodes=3) as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True, redundancy="mirror:3")
        volume.batch.put(FILES)
        with pytest.raises(holdfast.FailedPrecondition, match=r"need 3 data nodes .* 2 are left"):
            local.admin.drain_node(3)
        backup = local.admin.backups.create(tmp_path / "backup")
        volume.update(redundancy="mirror:2")
        wait_for("the change", lambda: not volume.info().reencoding, 90)
        with pytest.raises(holdfast.FailedPrecondition, match=r"former .* release the backups"):
            local.admin.drain_node(3)
        local.admin.backups.release(backup.id)
        remove(local, 3)
        check_files(volume)


@pytest.mark.full
def test_the_audit_archive_follows_a_cluster_that_shrinks_also_for_an_old_backup(tmp_path):
    with cluster(data_nodes=3) as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True, redundancy="single", audit="writes")
        local.admin.audit.set_retention(max_log_bytes=64 << 10)
        volume.batch.put({f"small-{number}": b"" for number in range(2_000)})
        wait_for("the archive", lambda: local.admin.scan().summary.chunks, 60)
        local.admin.backups.release(local.admin.backups.create(tmp_path / "backup").id)

        def check_records():
            found = local.admin.scan().summary
            assert found.chunks and not (found.lost_chunks or found.unavailable_chunks)
            assert not local.admin.audit.verify().problems
            with local.connect(timeouts=PATIENT) as reader:
                assert len(list(reader.audit.records(volume="data"))) > 2_000

        for node in (3, 2):
            remove(local, node)
        check_records()
        restore(local, tmp_path / "backup")
        check_records()


@pytest.mark.full
def test_a_restored_volume_takes_writes_although_its_pool_was_removed(tmp_path):
    with cluster(data_nodes=3) as local:
        with local.connect(timeouts=PATIENT) as client:
            volume = client.volume("data", create=True, redundancy="mirror:3")
            volume.batch.put(FILES)
            local.admin.backups.release(local.admin.backups.create(tmp_path / "backup").id)
            volume.update(redundancy="mirror:2")
        wait_for("the removal of the pool", lambda: is_accepted(local.admin.drain_node, 3), 90)
        local.admin.undrain_node(3)
        local.wait_for_nodes(3)
        restore(local, tmp_path / "backup")
        assert not local.admin.scan().lost
        with local.connect(timeouts=PATIENT) as client:
            volume = client.volume("data")
            volume.put("new", FILES["f0"])
            run(local, "backup", "finish", "--yes")
            wait_for("the restored redundancy", lambda: not volume.info().reencoding, 90)
            assert (volume.info().redundancy, volume.get("new")) == ("mirror:3", FILES["f0"])
            check_files(volume)


def is_accepted(call, node_id):
    try:
        call(node_id)
    except holdfast.FailedPrecondition:
        return False
    return True


def remove(local, node_id):
    (host,) = (it.host for it in local.admin.list_nodes().nodes if it.id == node_id)
    wait_for("the drain to be accepted", lambda: is_accepted(local.admin.drain_node, node_id), 60)
    run(local, "node", "drain", node_id, "--wait")
    (daemon,) = (it for it in local.data_nodes if it.name == host)
    daemon.stop()
    local.data_nodes.remove(daemon)
    wait_for("the removal", lambda: is_accepted(local.admin.remove_node, node_id), 60)
