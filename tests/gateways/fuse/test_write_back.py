"""What `--write-back` leaves when its mount ends, dies or pauses."""

import errno
import os
import signal
import subprocess
import sys
import threading

import pytest

from holdfast.errors import FailedPrecondition
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.fuse import mount_points
from tests.support.fuse.mounts import WAIT_S, Mount, errno_of, python

SAVER = """
import os, sys
for number in range(100_000):
    with open(f"{sys.argv[1]}/draft", "w") as file:
        file.write(f"{number}" * 400)
    os.rename(f"{sys.argv[1]}/draft", f"{sys.argv[1]}/{number}")
    if number == 50:
        os.fsync(os.open(sys.argv[1], os.O_RDONLY))
    if number == 300:
        print("saved")
"""


@pytest.fixture
def mount(flash_cluster, volume, tmp_path):
    volume.put("shared", b"old")
    started = Mount(flash_cluster, volume.name, tmp_path / "m", "--write-back")
    with started:
        yield started


def names(volume):
    return {entry.path for entry in volume.list()}


def test_a_killed_mount_leaves_a_prefix_of_its_changes_with_all_that_was_synced(mount, volume):
    with python(SAVER, mount.path) as saver:
        assert saver.stdout.readline() == "saved\n"
        mount.process.kill()
    saved = sorted(map(int, names(volume) - {"draft", "shared"}))
    assert saved == list(range(max(51, len(saved))))
    assert volume.batch.get(map(str, saved)) == [b"%d" % number * 400 for number in saved]
    assert volume.check().ok


def test_unmounting_commits_and_a_small_file_takes_one_change(mount, volume):
    for number in range(50):
        (mount.path / f"{number}").write_bytes(b"x" * 2000)
    inodes = [(mount.path / f"{number}").stat().st_ino for number in range(50)]
    mount_points.unmount(mount.path, wait_s=WAIT_S)
    assert mount.process.wait(WAIT_S) == 0
    changes = list(volume.changes())[1:]
    assert len(changes) < 75
    assert list({change.inode: None for change in changes}) == inodes
    assert set(volume.batch.get(map(str, range(50)))) == {b"x" * 2000}


def pause_with_deferred_changes(mount, cluster):
    """The changes cannot be committed before the pause, because their data cannot be stored."""
    assert (mount.path / "shared").read_bytes() == b"old"
    (mount.path / "directory").mkdir()
    os.statvfs(mount.path)
    for node in cluster.data_nodes:
        node.pause()
    try:
        script = "import pathlib, os, sys; os.chdir(sys.argv[1])\n" + "\n".join(
            f"pathlib.Path({name!r}).write_bytes(b'late' * 1000)"
            for name in ("directory/first", "shared", "last")
        )
        script += "\nos.rename('directory', 'moved'); os.rename('moved', 'directory')"
        subprocess.run([sys.executable, "-S", "-c", script, mount.path], check=True, timeout=WAIT_S)
        mount.process.send_signal(signal.SIGSTOP)
    finally:
        for node in cluster.data_nodes:
            node.resume()


def sync(path):
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return errno_of(os.fsync, descriptor)
    finally:
        os.close(descriptor)


def test_a_paused_mount_delays_others_and_commits_late(flash_cluster, mount, volume):
    pause_with_deferred_changes(mount, flash_cluster)
    try:
        assert volume.get("shared") == b"old"
        volume.put("unrelated", b"other")
    finally:
        mount.process.send_signal(signal.SIGCONT)
    assert sync(mount.path) == 0
    assert set(volume.batch.get(["directory/first", "shared", "last"])) == {b"late" * 1000}
    assert (mount.path / "unrelated").read_bytes() == b"other"


def test_a_late_change_never_replaces_a_newer_one_and_is_reported(flash_cluster, mount, volume):
    pause_with_deferred_changes(mount, flash_cluster)
    try:
        volume.write("shared", 0, b"new")
    finally:
        mount.process.send_signal(signal.SIGCONT)
    wait_for("the report", lambda: "changes to files are lost" in mount.log(), WAIT_S)
    assert (mount.path / "shared").read_bytes() == b"new"
    assert errno_of((mount.path / "shared").rename, mount.path / "good") == errno.EIO
    assert [sync(mount.path / "directory/first") for _ in range(2)] == [errno.EIO, 0]
    assert volume.get("directory/first") == b"late" * 1000
    assert names(volume) == {"directory/", "shared"}
    assert not (mount.path / "last").exists()
    (mount.path / "directory").rename(mount.path / "moved")


def test_a_late_change_spares_what_another_mount_has_deferred(
    flash_cluster, mount, volume, tmp_path
):
    with Mount(flash_cluster, volume.name, tmp_path / "other", "--write-back") as other:
        pause_with_deferred_changes(mount, flash_cluster)
        try:
            assert (other / "shared").read_bytes() == b"old"
            threading.Event().wait(1.5)  # It gets no delegation just after a recall.
            (other / "shared").write_bytes(b"new")
        finally:
            mount.process.send_signal(signal.SIGCONT)
        with pytest.raises(FailedPrecondition, match="could not commit all changes"):
            mount_points.unmount(mount.path, wait_s=WAIT_S)
        assert volume.get("shared") == b"new"


def test_nothing_beyond_a_quota_is_accepted(mount, volume):
    def cut(number):
        with (mount.path / f"{number}").open("r+b", buffering=0) as file:
            file.truncate(19_999)

    volume.objects.configure(versioning="enabled")
    volume.batch.put({f"{number}": bytes(20_000) for number in range(3)})
    volume.update(quota_bytes=90_000)
    assert errno_of((mount.path / "large").write_bytes, bytes(50_000)) == errno.EDQUOT
    (mount.path / "large").unlink()
    volume.update(quota_bytes=90_001)
    assert [errno_of(cut, number) for number in range(3)] == [0, errno.EDQUOT, errno.EDQUOT]
    outcomes = [errno_of((mount.path / f"link{n}").symlink_to, "x" * 4000) for n in range(4)]
    assert outcomes == [0, 0, errno.EDQUOT, errno.EDQUOT]
    assert sync(mount.path) == 0
    assert names(volume) == {"0", "1", "2", "link0", "link1", "shared"}


def test_a_synchronous_append_is_durable_when_it_returns(mount, volume):
    log = os.open(mount.path / "log", os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_DSYNC)
    os.write(log, b"record")
    mount.process.kill()
    errno_of(os.close, log)
    assert volume.get("log") == b"record"
