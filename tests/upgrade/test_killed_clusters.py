"""A release's cluster that was killed under load opens whole, on new addresses."""

import os
import tarfile
from collections import Counter

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.upgrade import LEVEL_MIN
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from tests.support.patience import PATIENT
from tests.support.processes import run_command
from tests.upgrade import killed_clusters, mixed_load
from tests.upgrade.release_cluster import DEADLINE_S, ReleaseCluster

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.fixture
def cluster(tmp_path, commit):
    with tarfile.open(killed_clusters.archive_of(commit)) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # From Python 3.11.4.
        archive.extractall(tmp_path)
    cluster = ReleaseCluster(tmp_path)
    yield cluster
    cluster.stop()


def check_whole(cluster):
    steps = Counter((cluster.folder / "load.keys").read_text().split()[::2])
    assert len(steps) == mixed_load.THREADS
    key = f"file:{cluster.key_file}"
    with holdfast.connect(cluster.members, tenant="load", key=key, timeouts=PATIENT) as client:
        for name, count in steps.items():
            mixed_load.check(client, name, count)
            mixed_load.change_files(client.volume(name), count + 1)
    summary = cluster.admin.scan().summary
    assert summary.chunks
    assert not summary.lost_chunks
    assert not cluster.admin.audit.verify().problems


@pytest.mark.variations
@pytest.mark.parametrize("commit", killed_clusters.COMMITS[::-1])
def test_all_that_was_acknowledged_is_there(cluster, commit):
    cluster.start()
    check_whole(cluster)
    assert cluster.admin.status().level == LEVEL_MIN
    cluster.admin.raise_level(LEVEL_MAX)
    for member in cluster.metadata_nodes:
        checkpoints = list(member.config_path.parent.glob("state/state/checkpoint-*/SHA256"))
        assert checkpoints or commit == "5eaaf4c0", "a migration ends with a checkpoint"


@pytest.mark.parametrize("commit", ["9e920c5d"])
def test_the_migration_waits_for_every_member_and_resumes_after_crashes(cluster):
    *started, late = cluster.metadata_nodes
    for daemon in (*started, *cluster.data_nodes):
        daemon.start()
    waiting = "level 8, and metadata nodes 3 must first run this release"
    wait_for("the problem", lambda: waiting in str(cluster.admin.status().problems), DEADLINE_S)
    key, timeouts = f"file:{cluster.key_file}", holdfast.Timeouts(metadata_s=2)
    with (
        holdfast.connect(cluster.members, tenant="load", key=key, timeouts=timeouts) as client,
        pytest.raises(holdfast.HoldfastError, match=f"{waiting}: stop all nodes"),
    ):
        client.volumes()
    options = (
        "--address",
        cluster.members[0],
        "--secret",
        f"file:{cluster.folder / 'secret'}",
        "--deadline",
        "2",
    )
    assert "feature level 8" in run_command(os.environ, *options, "status", status=6)
    assert "upgrade" in run_command(os.environ, *options, "doctor", status=6)
    late.start()
    wait_for("the level", lambda: cluster.admin.status().level == LEVEL_MIN, DEADLINE_S)
    cluster.kill()
    cluster.start()
    check_whole(cluster)


@pytest.mark.full
@pytest.mark.parametrize("commit", ["9e920c5d", "b771c80f"])
def test_a_member_that_is_lost_can_be_removed_before_the_migration(cluster):
    cluster.daemons.remove(cluster.metadata_nodes.pop())
    for daemon in cluster.metadata_nodes:
        daemon.start()
    wait_for("a leader", lambda: cluster.admin.status().leader_id, DEADLINE_S)
    cluster.admin.remove_member(3)
    cluster.kill()
    cluster.start()
    check_whole(cluster)
