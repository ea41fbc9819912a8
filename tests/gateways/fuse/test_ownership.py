"""Options that present files with another owner or group."""

import stat
import subprocess

import pytest

from tests.support.fuse.mounts import Mount
from tests.support.privileges import require_root

pytestmark = pytest.mark.process


@pytest.fixture(autouse=True)
def _is_root():
    require_root("act as other users")


def run_as(user, groups, directory, script):
    """Returns whether a script succeeds. It starts in `directory`, whatever the modes above it."""
    ids = {"user": user, "group": user, "extra_groups": groups}
    return not subprocess.run(["sh", "-ec", script], cwd=directory, check=False, **ids).returncode


def described(path):
    found = path.lstat()
    return oct(stat.S_IMODE(found.st_mode)), found.st_uid, found.st_gid


def test_a_given_owner_can_edit_what_arrived_as_an_object(flash_cluster, volume, tmp_path):
    volume.put("d/object", b"put ")
    options = ("--allow-other", "--uid=1000", "--gid=2000")
    with Mount(flash_cluster, volume.name, tmp_path / "m", *options) as point:
        assert described(point / "d/object") == ("0o644", 1000, 2000)
        assert run_as(1000, [], point, "printf edited >>d/object; touch d/new; chmod 600 d/new")
        assert described(point / "d/new") == ("0o600", 1000, 2000)
        assert not run_as(1001, [], point, "echo other >>d/object")
    assert volume.get("d/object") == b"put edited"
    assert volume.stat("d/object").uid == 0


def test_a_shared_group_can_write_everywhere_except_where_it_sets_a_mode(
    flash_cluster, volume, tmp_path
):
    volume.put("d/object", b"put "), volume.put("d/secret", b"key")
    options = ("--allow-other", "--shared-gid=2000", "--uid=1000")
    with Mount(flash_cluster, volume.name, tmp_path / "m", *options) as point:
        assert described(point) == described(point / "d") == ("0o2775", 1000, 2000)
        assert described(point / "d/object") == ("0o664", 1000, 2000)
        assert run_as(1001, [2000], point, "printf edited >>d/object; mkdir d/own; >new")
        assert not run_as(1001, [], point, "touch d/other")

        assert run_as(1000, [], point, "chmod 600 d/secret; chmod g-s d/own; umask 77; >d/own/key")
        assert run_as(1000, [], point, "chgrp 1000 d/secret")
        assert described(point / "d/secret") == ("0o600", 1000, 2000)
        assert described(point / "d/own/key") == ("0o600", 1000, 2000)
        assert not run_as(1001, [2000], point, "cat d/secret")
    assert volume.get("d/object") == b"put edited"
    assert (volume.stat("d/object").gid, volume.stat("d/object").mode & 0o777) == (0, 0o644)
