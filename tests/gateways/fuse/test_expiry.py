"""A mount keeps an expired clone, although it is idle."""

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.fuse.mounts import Mount
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.full]


def test_a_clone_expires_only_after_its_unmount(daemons, tmp_path):
    layout = holdfast.LocalLayout(data_nodes=1, arena_mib=32, flash_mib=256, gc_grace_s=1)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        origin = cluster.volume("project", create=True)
        clone = origin.clone("task")
        mount = Mount(
            local, "task", tmp_path / "task", key=cluster.keys.create(volumes=["task"]).token
        )
        with mount:
            info = clone.update(expires_in=0.001, expire_unmerged=True)
            for _ in range(3):  # Each marker shows that the leader has passed over all volumes.
                origin.clone("marker", expires_in=0.001)
                wait_for("the marker's expiry", lambda: "marker" not in cluster.volumes(), 60)
            assert clone.info().last_used_at_ms > info.created_at_ms
            mount.process.terminate()
            assert mount.process.wait(60) == 0
        wait_for("the expiry", lambda: cluster.volumes() == ["project"], 60)
