"""Mounts while quotas run out, daemons die and garbage is collected."""

import contextlib
import errno
import fcntl
import itertools
import os
import random
import select
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.fuse.mounts import WAIT_S, Mount, errno_of, python
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
MIB = 1 << 20
TRY = fcntl.LOCK_EX | fcntl.LOCK_NB


def test_a_full_quota_is_reported_by_close_fsync_write_and_statfs(shared):
    volume, path = shared.volume, shared.a / "f"
    quota = volume.info().used_bytes + MIB
    volume.update(quota_bytes=quota)
    try:
        space = os.statvfs(shared.a)
        assert (space.f_blocks, space.f_bavail) == (quota // space.f_frsize, MIB // space.f_frsize)
        descriptor = os.open(path, os.O_CREAT | os.O_RDWR)
        outcomes = [errno_of(os.write, descriptor, bytes(4096)) for _ in range(MIB // 4096 + 1)]
        assert outcomes == [0] * (MIB // 4096) + [errno.EDQUOT]
        assert errno_of(os.close, os.dup(descriptor)) == errno.EDQUOT
        assert errno_of(os.write, descriptor, b"x") == errno.EDQUOT
        assert errno_of(os.close, descriptor) == errno.EDQUOT
        with path.open("wb", buffering=0) as file:
            errno_of(file.write, bytes(2 * MIB))
            assert errno_of(os.fsync, file.fileno()) == errno.EDQUOT
            file.truncate(0)
            os.pwrite(file.fileno(), b"fits", 0)
        assert path.read_bytes() == (shared.b / "f").read_bytes() == b"fits"
    finally:
        volume.update(quota_bytes=0)


def test_a_file_that_did_not_fit_cannot_replace_a_good_one(shared):
    volume, new, good = shared.volume, shared.a / "new", shared.a / "good"
    good.write_bytes(b"good")
    os.statvfs(shared.a)
    volume.update(quota_bytes=volume.info().used_bytes + 100_000)
    try:
        script = "printf %500000s x > new && mv new good"
        assert subprocess.run(["sh", "-c", script], cwd=shared.a, timeout=WAIT_S).returncode
        assert errno_of(new.rename, good) == errno.EDQUOT
        assert errno_of(os.link, new, shared.a / "linked") == errno.EDQUOT
        assert volume.get(shared.prefix + "good") == b"good"
        assert errno_of(os.truncate, good, MIB) == errno.EDQUOT
        new.write_bytes(b"fits")
        new.rename(good)
        assert volume.get(shared.prefix + "good") == b"fits"
    finally:
        volume.update(quota_bytes=0)


WRITER = """
import os, sys
file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
os.write(file, b"x" * 20_000)
print("ready"); input()
os.write(file, b"y" * 20_000)
if os.fork() == 0:
    os.close(file)
    os._exit(0)
os.wait()
print("forked")
os.close(file)
print("closed")
"""


def test_an_outage_loses_no_write_and_lets_programs_be_killed(tmp_path):
    """It outlasts the lease on uploaded data. More programs wait than the mount has readers."""
    layout = holdfast.LocalLayout(arena_mib=64, flash_mib=128, gc_grace_s=2, down_after_ms=60_000)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        volume, daemons = cluster.volume("v", create=True), (*local.members, *local.data_nodes)
        with Mount(local, "v", tmp_path / "m") as point, contextlib.ExitStack() as stack:
            kept, *killed = (stack.enter_context(python(WRITER, point / f"{n}")) for n in range(7))
            for writer in (kept, *killed):
                assert writer.stdout.readline() == "ready\n"
            local.data_nodes[0].pause()
            try:
                for writer in (kept, *killed):
                    print(file=writer.stdin, flush=True)
                threading.Event().wait(1)
                local.members[0].pause()
                threading.Event().wait(5)
                assert kept.stdout.readline() == "forked\n"
                assert not select.select([kept.stdout], [], [], 1)[0], "its own close must wait"
                for writer in killed:
                    writer.terminate()
                assert {writer.wait(WAIT_S / 4) for writer in killed} == {-signal.SIGTERM}
            finally:
                for daemon in daemons:
                    daemon.resume()
            assert kept.stdout.readline() == "closed\n"
            assert {(point / f"{n}").read_bytes()[:20_000] for n in range(7)} == {b"x" * 20_000}
        assert volume.get("0") == b"x" * 20_000 + b"y" * 20_000


def test_a_paused_or_killed_mount_loses_its_locks_and_cannot_write_under_them(
    flash_cluster, durable, tmp_path
):
    shared = durable
    (shared.a / "f").write_bytes(b"start")
    mount = Mount(flash_cluster, f"mounted/{shared.prefix}", tmp_path / "m", "--lock-lease", "1")
    with mount as point, (shared.a / "f").open("r+b", buffering=0) as other:
        holder = os.open(point / "f", os.O_RDWR)
        try:
            fcntl.flock(holder, TRY)
            mount.process.send_signal(signal.SIGSTOP)
            fcntl.flock(other, fcntl.LOCK_EX)
            other.write(b"other")
            fcntl.flock(other, fcntl.LOCK_UN)
            mount.process.send_signal(signal.SIGCONT)
            os.pwrite(holder, b"stale", 0)
            assert errno_of(os.fsync, holder) == errno.EIO
            assert errno_of(fcntl.flock, holder, fcntl.LOCK_SH) == errno.EIO
            fcntl.flock(holder, fcntl.LOCK_UN)
            fcntl.flock(holder, TRY)
            assert os.pread(holder, 10, 0) == b"other"
            mount.process.kill()
            fcntl.flock(other, fcntl.LOCK_EX)
        finally:
            mount.process.kill()
            errno_of(os.close, holder)


def test_the_loss_of_the_leader_and_of_a_data_node_causes_no_error(tmp_path):
    layout = holdfast.LocalLayout(data_nodes=3, metadata_nodes=3, arena_mib=64, flash_mib=128)
    data = random.Random(0).randbytes(3 * MIB + 5)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        volume = cluster.volume("v", create=True)
        volume.put("before", data)
        with Mount(local, "v", tmp_path / "m") as point:
            with (point / "before").open("rb") as old, (point / "during").open("wb") as new:
                fcntl.flock(new, TRY)
                new.write(data)
                local.leader().kill()
                local.data_nodes[0].kill()
                assert old.read() == data
                new.write(data)
            (point / "during").rename(point / "after")
        assert volume.get("after") == data * 2


@pytest.mark.full
def test_readers_outlast_the_collection_of_what_they_opened(tmp_path):
    """One file is deleted. The other is compacted while its mount cannot renew its lease."""

    def stored_bytes():
        nodes = local.admin.list_nodes().nodes
        return sum(node.load.durable_used_bytes for node in nodes)

    data = random.Random(0).randbytes(8 * MIB)
    layout = holdfast.LocalLayout(arena_mib=64, flash_mib=256, gc_grace_s=12, down_after_ms=15_000)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        volume = cluster.volume("compacted", create=True)
        volume.batch.put({"deleted": data, "compacted": data})
        running, paused = (Mount(local, "compacted", tmp_path / n) for n in "ab")
        with (
            running,
            paused,
            (running.path / "deleted").open("rb") as deleted,
            (paused.path / "compacted").open("rb") as compacted,
        ):
            paused.process.send_signal(signal.SIGSTOP)
            try:
                volume.delete("deleted")
                volume.write("compacted", 1000, data[1000:])
                wait_for("the new data", lambda: stored_bytes() > 23 * MIB, WAIT_S)
                wait_for("the collection", lambda: stored_bytes() < 20 * MIB, WAIT_S)
            finally:
                paused.process.send_signal(signal.SIGCONT)
            assert deleted.read() == compacted.read() == data


@pytest.mark.full
def test_failed_calls_do_not_keep_data_from_collection(tmp_path):
    """Their errors stay in reference cycles, which an idle mount never collects."""

    def stored_bytes():
        return local.admin.list_nodes().nodes[0].load.durable_used_bytes

    layout = holdfast.LocalLayout(arena_mib=64, flash_mib=256, gc_grace_s=4, down_after_ms=15_000)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        volume = cluster.volume("v", create=True, quota_bytes=3 * MIB)
        volume.batch.put({"pinned": bytes(100_000), "gone": b""})
        wait_for("the report of the chunks", stored_bytes, WAIT_S)
        with Mount(local, "v", tmp_path / "m") as point:
            descriptor = os.open(point / "f", os.O_CREAT | os.O_RDWR)
            try:
                for start in (0, 4 * MIB):
                    errno_of(os.pwrite, descriptor, bytes(2 * MIB), start)
                assert errno_of(os.fsync, descriptor), "each range fits the quota, but not both"
            finally:
                errno_of(os.close, descriptor)
            # After ESTALE, the mount pins what this thread looks up.
            descriptor = os.open(point / "gone", os.O_PATH)
            volume.delete("gone")
            errno_of(os.open, f"/proc/self/fd/{descriptor}", os.O_RDONLY)
            os.close(descriptor)
            assert errno_of(os.stat, point / "missing") == errno.ENOENT
            assert (point / "pinned").exists()
            volume.batch.delete(["pinned", "f"])
            wait_for("the collection", lambda: not stored_bytes(), WAIT_S)


@pytest.mark.full
def test_creates_in_one_directory_outlast_a_lease_that_ends_during_a_stall(tmp_path):
    """Each create holds the directory's lock, which the kernel needs to expire cached names."""
    layout = holdfast.LocalLayout(arena_mib=64, flash_mib=128, down_after_ms=60_000)
    outcomes, numbers, is_done = [], itertools.count(), threading.Event()

    def create(directory):
        while not is_done.wait(0.01):
            path = directory / f"new-{next(numbers)}"
            outcomes.append(errno_of(lambda it=path: it.touch(exist_ok=False)))

    def wait_for_creates(count):
        wanted = len(outcomes) + count
        wait_for("more creates", lambda: len(outcomes) > wanted, WAIT_S)

    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        volume, member = cluster.volume("v", create=True), local.members[0]
        volume.put("d/other", b"")
        with Mount(local, "v", tmp_path / "m") as point, ThreadPoolExecutor(5) as pool:
            creators = [pool.submit(create, point / "d") for _ in range(4)]
            try:
                for _ in range(5):
                    wait_for_creates(600)
                    member.pause()
                    recall = pool.submit(volume.put, "d/other", b"changed")
                    threading.Event().wait(2.5)
                    member.resume()
                    recall.result()
                wait_for_creates(10)
            finally:
                is_done.set()
                member.resume()
            assert [it.result() for it in creators] == [None] * 4
        assert set(outcomes) == {0}
        assert len(list(volume.list("d/"))) == len(outcomes) + 1
