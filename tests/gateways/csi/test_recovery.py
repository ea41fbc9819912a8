"""Running containers keep their volumes when the mounter is replaced, or a mount dies."""

# These tests are about the system calls themselves.
# ruff: noqa: PTH208

import errno
import fcntl
import os
import signal
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.csi.mount_point import detach, mount_table
from holdfast_gateways.csi.records import Record
from tests.support.csi.driver import WAIT_S, Role, children_of, fails_with, refused
from tests.support.fuse.mounts import errno_of

pytestmark = [pytest.mark.process, pytest.mark.programs]

_RUNTIME = """
mount -t tmpfs tmpfs /mnt; cd /mnt
while [ $# -gt 0 ]; do mkdir -p "$2"; mount --bind -o "$3" "$1" "$2"; shift 3; done
echo; exec cat
"""


@contextmanager
def container(*binds, unshare=()):
    """Gives the view of a private mount namespace. A bind has a source, a name and options."""
    words = [word for bind in binds for word in bind]
    command = ["unshare", "--mount", *unshare, "sh", "-ec", _RUNTIME, "-", *words]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        yield Path("/proc", str(process.pid), "root", "mnt")


def kill_mount(mounter):
    (pid,) = children_of(mounter.pid)
    os.kill(pid, signal.SIGKILL)
    wait_for("the end of the mount", lambda: pid not in children_of(mounter.pid), WAIT_S)


def wait_until_served(*directories):
    for it in directories:
        wait_for(str(it), lambda it=it: not errno_of(os.listdir, it) and os.listdir(it), WAIT_S)


def test_a_dead_mount_comes_back_in_running_containers(node, mounter, volume, path, tmp_path):
    volume.put("work/file", b"durable"), volume.put("secret", b"beside the sub path")
    node.publish(volume.name, path)
    (bound := tmp_path / "sub-path").mkdir()
    subprocess.run(["mount", "--bind", path / "work", bound], check=True, timeout=WAIT_S)
    binds = (path, "all", "rw"), (path, "read-only", "ro,noexec"), (bound, "sub", "rw")
    with ExitStack() as stack:
        stack.callback(detach, bytes(bound))
        pod = stack.enter_context(container(*binds))
        sandbox = stack.enter_context(container((path, "all", "rw"), unshare=["--map-root-user"]))
        for _ in range(2):
            descriptor = os.open(pod / "all/work/file", os.O_RDWR)
            kill_mount(mounter)
            wait_until_served(bound, *(pod / name for _, name, _ in binds))
            with refused("DATA_LOSS", "status -9"):
                node.publish(volume.name, path)
            assert errno_of(os.pwrite, descriptor, b"other", 0) == errno.ENOTCONN
            assert errno_of(os.close, descriptor) == errno.ENOTCONN

            assert os.listdir(pod / "sub") == os.listdir(bound) == ["file"]
            assert (pod / "sub/file").read_bytes() == b"durable"
            (pod / "all/written").write_text("again")
            with fails_with(errno.EROFS):
                (pod / "read-only/written").unlink()
            assert os.statvfs(pod / "read-only").f_flag & os.ST_NOEXEC
        assert len(mount_table()[bytes(bound)]) == 1
        assert errno_of(os.listdir, sandbox / "all") == errno.ENOTCONN


def test_a_sub_path_that_has_become_a_link_is_not_followed(node, mounter, volume, path):
    volume.put("work/file", b"own"), volume.put("other/file", b"not for this container")
    node.publish(volume.name, path)
    with container((path / "work", "sub", "rw"), (path / "other", "control", "rw")) as pod:
        volume.rename("work", "moved"), volume.symlink("other", "work")
        kill_mount(mounter)
        wait_until_served(pod / "control")
        with refused("DATA_LOSS"):
            node.publish(volume.name, path)
        assert errno_of(os.listdir, pod / "sub") == errno.ENOTCONN


def test_a_container_that_has_started_without_its_volume_gets_it(node, mounter, volume, path):
    volume.put("file", b"durable")
    node.publish(volume.name, path)
    mounter.stop(signal.SIGTERM)
    with container((path, "all", "rw"), (path, "read-only", "ro")) as pod:
        with fails_with(errno.EROFS):
            (pod / "all/astray").touch()
        mounter.start()
        wait_until_served(pod / "all", pod / "read-only")
        (pod / "all/file").write_text("changed")
        with fails_with(errno.EROFS):
            (pod / "read-only/file").unlink()


def test_a_container_with_a_mount_inside_its_volume_keeps_the_dead_one(node, mounter, volume, path):
    volume.put("hooks/file", b"only to be read")
    node.publish(volume.name, path)
    with container((path, "all", "rw"), (path / "hooks", "all/hooks", "ro")) as pod:
        wait_for("the scan", Record(mounter.socket, str(path)).nesting_mark.exists, WAIT_S)
        kill_mount(mounter)
        errno_of(os.listdir, pod / "all/hooks")  # This may detach the inner mount.
        with refused("DATA_LOSS"):
            node.publish(volume.name, path)
        assert errno_of((pod / "all/hooks/file").unlink) == errno.ENOTCONN
        assert "other mounts inside" in mounter.log.read_text()


@pytest.mark.parametrize("is_surge", [True, False], ids=["upgrade", "deleted-pod"])
def test_the_next_mounter_takes_over_open_files_and_locks(served, pods, volume, keys, is_surge):
    (folder := pods.parent / f"surge-{is_surge}").mkdir()
    old, new = (Role("mounter", served, folder) for _ in range(2))
    path, second = pods / volume.name, pods / "second"
    with ExitStack() as stack:
        stack.enter_context(old)
        node = stack.enter_context(Role("node", served, folder))
        node.publish(volume.name, path, "write-back")
        (former,) = keys()
        with container((path, "all", "rw")) as pod, (pod / "all/log").open("wb", 0) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            file.write(b"before ")
            stack.callback(new.stop)
            if is_surge:
                new.start(until="waiting for the running mounter")
            os.kill(old.pid, signal.SIGTERM)
            if not is_surge:
                wait_for("the signal", lambda: "for a successor" in old.log.read_text(), WAIT_S)
                node.publish(volume.name, path, "write-back")
                new.start()
            assert old.wait() == 0
            node.publish(volume.name, path, "write-back")
            file.write(b"after")
            node.publish(volume.name, second)
            with (second / "log").open() as rival, fails_with(errno.EAGAIN):
                fcntl.flock(rival, fcntl.LOCK_EX | fcntl.LOCK_NB)
            wait_for("the revocation", lambda: former not in keys(), WAIT_S)
        node.unpublish(volume.name, path), node.unpublish(volume.name, second)
        assert new.stop(signal.SIGTERM) == 0
    assert (volume.get("log"), keys()) == (b"before after", {})
    assert not list(folder.glob("mounter.sock.mounts/*"))


@pytest.mark.full
def test_a_mounter_without_a_successor_ends_its_mounts_in_time(served, pods, volume):
    (folder := pods.parent / "alone").mkdir()
    path, mounter = pods / volume.name, Role("mounter", served, folder, "--handover=1s")
    with mounter, Role("node", served, folder) as node:
        node.publish(volume.name, path, "write-back")
        (path / "file").write_text("deferred")
        assert (mounter.stop(signal.SIGTERM), volume.get("file")) == (0, b"deferred")
        mounter.start()
        node.unpublish(volume.name, path)
