"""A mount that stays up while the metadata is restored from a backup."""

import pytest

from holdfast.local_cluster.waiting import wait_for
from tests.support.fuse.mounts import Mount
from tests.support.metanode.backups import cluster, restore
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_a_mount_forgets_its_own_changes_that_a_restore_has_undone(tmp_path):
    with cluster() as local, local.connect(timeouts=PATIENT) as client:
        client.volume("data", create=True).put("deleted", b"old")
        with Mount(local, "data", tmp_path / "mount") as root:
            local.admin.backups.create(tmp_path / "backup")
            (root / "new").write_bytes(b"new")
            (root / "deleted").unlink()
            assert (root / "new").exists()
            restore(local, tmp_path / "backup")
            wait_for("the end of the file", lambda: not (root / "new").exists(), 30)
            assert (root / "deleted").read_bytes() == b"old"
