"""s3fs-fuse, with its default options, against the gateway."""

import os
import subprocess

import pytest

from holdfast.local_cluster.waiting import wait_for
from ops.programs import find
from tests.support.privileges import require_fuse
from tests.support.s3.clients import WAIT_S

pytestmark = [pytest.mark.programs, pytest.mark.heavy]


@pytest.fixture
def mount(environment, volume, tmp_path):
    require_fuse()
    (folder := tmp_path / "mount").mkdir()
    options = f"url={environment['AWS_ENDPOINT_URL']},use_path_request_style"
    command = [find("s3fs"), volume.name, folder, "-f", "-o", options]
    with subprocess.Popen(command, env=environment) as process:
        try:
            wait_for("the mount", lambda: os.path.ismount(folder), WAIT_S)
            yield folder
        finally:
            process.terminate()  # It unmounts.


def test_files_are_copied_changed_renamed_and_removed(mount, run, volume, files, tmp_path):
    (tmp_path / "source/small.txt").chmod(0o640)
    (tmp_path / "source/link").symlink_to("small.txt")
    run("cp", "-a", "source", "mount/tree")
    run("mv", "mount/tree", "mount/moved")
    run("diff", "--recursive", "--no-dereference", "source", "mount/moved")
    assert {name: volume.get(f"moved/{name}") for name in files} == files
    assert (mount / "moved/small.txt").stat().st_mode & 0o777 == 0o640

    volume.put("from-python", content := files["large.bin"] * 3)
    run("mv", "mount/from-python", "mount/large")
    run("chmod", "600", "mount/large")
    with (mount / "large").open("r+b") as file:
        file.seek(15 << 20)
        file.write(b"changed")
    assert volume.get("large") == content[: 15 << 20] + b"changed" + content[(15 << 20) + 7 :]
    run("truncate", "--size=10", "mount/large")
    assert volume.get("large") == content[:10]
    run("rm", "-r", "mount/moved", "mount/large")
    assert list(volume.list()) == []
