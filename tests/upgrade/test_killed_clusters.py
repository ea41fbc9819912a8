"""A release's cluster that was killed under load opens whole, on new addresses."""

import tarfile
from collections import Counter

import pytest

import holdfast
from tests.support.patience import PATIENT
from tests.upgrade import killed_clusters, mixed_load
from tests.upgrade.release_cluster import ReleaseCluster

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


@pytest.mark.parametrize("commit", killed_clusters.COMMITS)
def test_all_that_was_acknowledged_is_there(cluster):
    cluster.start()
    check_whole(cluster)
