"""What a mount caches, for how long, and what that costs."""

# These tests are about the system calls themselves.
# ruff: noqa: PTH208

import contextlib
import errno
import fcntl
import mmap
import os
import signal
import sqlite3
import time
from pathlib import Path

import pytest

from holdfast._meta.metadata_methods import DESCRIBE_VOLUME
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto.namespace_pb2 import VolumeRequest
from tests.support.fuse.mounts import WAIT_S, Mount, errno_of
from tests.support.rounds import rounds

MIB = 1 << 20
TRY = fcntl.LOCK_EX | fcntl.LOCK_NB


def identity(status):
    return status.st_ino, status.st_mtime_ns, status.st_ctime_ns


def test_times_and_numbers_are_the_same_before_and_after_the_commit(shared):
    directory, seen = shared.a / "d", {}
    directory.mkdir()
    for name, size in {"empty": 0, "small": 10, "medium": 5000, "large": 2 * MIB}.items():
        with (directory / name).open("wb", buffering=0) as file:
            file.write(bytes(size))
            if name != "small":
                os.fchmod(file.fileno(), 0o600)
            seen[name] = identity(os.fstat(file.fileno()))
    seen["."] = identity(directory.stat())
    for side in (shared.b, shared.a):
        assert {name: identity((side / "d" / name).stat()) for name in seen} == seen


def count_leases(volume):
    return volume._namespace.call(DESCRIBE_VOLUME, VolumeRequest(name=volume.name)).leases


def test_names_that_were_cached_under_an_earlier_lease_are_checked(flash_cluster, volume, tmp_path):
    volume.batch.put({"d/gone": b"", "d/changed": b"old", "moved/f": b""})
    with Mount(flash_cluster, volume.name, tmp_path / "m") as root:

        def look():
            return [errno_of(it.stat) or it.stat().st_size for it in paths]

        paths = [root / name for name in ("d/gone", "d/changed", "moved/f")]
        wait_for("a lease", lambda: look() and count_leases(volume), WAIT_S)
        assert look() == look() == [0, 3, 0]
        wait_for("the end of the lease", lambda: not count_leases(volume), WAIT_S)
        volume.delete("d/gone")
        volume.put("d/changed", b"longer")
        volume.rename("moved", "elsewhere")
        assert look() == [errno.ENOENT, 6, errno.ENOENT]


def test_open_files_and_directories_follow_what_others_move(
    flash_cluster, client, volume, tmp_path
):
    volume.batch.put({"w/a/b/f": b"f", "w/a/b/g": b"g", "w/a/b/leaves": b""})
    actions = ["read", "list", "write", "delete"]
    key = client.keys.create(volumes=[volume.name], prefixes=["w/"], actions=actions)
    with Mount(flash_cluster, f"{volume.name}/w", tmp_path / "m", key=key.token) as root:
        directory = os.open(root / "a/b", os.O_RDONLY)
        files = [os.open(root / "a/b" / name, os.O_WRONLY) for name in ("f", "g", "leaves")]
        position = volume.info().position
        volume.rename("w/a/b/g", "w/new/h")
        volume.rename("w/a/b/leaves", "outside")
        volume.rename("w/a", "w/new/c")
        os.mkdir("d", dir_fd=directory)
        assert sorted(os.listdir(directory)) == ["d", "f"]
        os.close(directory)
        for file in files:
            os.write(file, b"written")
        assert [errno_of(os.close, file) for file in files] == [0, 0, errno.ESTALE]
    changes = [(it.kind, it.path) for it in volume.changes(position) if it.kind != "rename"]
    assert changes == [("mkdir", "w/new/c/b/d/"), ("write", "w/new/c/b/f"), ("write", "w/new/h")]
    assert volume.get("outside") == b""


def test_sqlite_under_a_delegation_sends_no_lock_until_another_mount_asks(
    flash_cluster, volume, tmp_path
):
    def count_commands():
        return flash_cluster.admin.status().commands_applied

    mine = Mount(flash_cluster, volume.name, tmp_path / "m", "--write-back")
    with mine as root, Mount(flash_cluster, volume.name, tmp_path / "other") as other:
        with contextlib.closing(sqlite3.connect(root / "db", isolation_level=None)) as database:
            database.executescript("CREATE TABLE t(a); INSERT INTO t VALUES (1)")
            before = count_commands()
            for _ in range(500):
                assert database.execute("SELECT a FROM t").fetchall() == [(1,)]
            assert count_commands() - before < 250
            database.executescript("BEGIN EXCLUSIVE; INSERT INTO t VALUES (2)")
            with contextlib.closing(sqlite3.connect(other / "db", timeout=0)) as second:
                with pytest.raises(sqlite3.OperationalError, match="locked"):
                    second.execute("SELECT a FROM t")
                database.execute("COMMIT")
                assert second.execute("SELECT a FROM t").fetchall() == [(1,), (2,)]


def test_a_lock_in_memory_is_lost_with_its_delegation(flash_cluster, volume, tmp_path):
    mine = Mount(flash_cluster, volume.name, tmp_path / "m", "--write-back")
    with mine as root, Mount(flash_cluster, volume.name, tmp_path / "other") as other:
        holder = os.open(root / "f", os.O_RDWR | os.O_CREAT)
        try:
            os.fsync(holder)
            fcntl.flock(holder, TRY)
            mine.process.send_signal(signal.SIGSTOP)
            with (other / "f").open("wb") as file:
                fcntl.flock(file, fcntl.LOCK_EX)
                file.write(b"other")
            mine.process.send_signal(signal.SIGCONT)
            os.pwrite(holder, b"stale", 0)
            assert errno_of(os.fsync, holder) == errno.EIO
        finally:
            mine.process.send_signal(signal.SIGCONT)
            errno_of(os.close, holder)
        assert volume.get("f") == b"other"


def test_a_recall_loses_none_of_many_locks(flash_cluster, volume, tmp_path):
    names = [f"f{number}" for number in range(rounds(300, 900))]
    volume.batch.put(dict.fromkeys(names, b""))
    with (
        Mount(flash_cluster, volume.name, tmp_path / "m", "--write-back") as root,
        Mount(flash_cluster, volume.name, tmp_path / "other") as other,
        contextlib.ExitStack() as stack,
    ):
        files = [stack.enter_context((root / name).open("r+b", 0)) for name in names]
        for file in files:
            fcntl.flock(file, TRY)
        for name in (*names[::50], names[-1]):
            with (other / name).open("rb") as file:
                assert errno_of(fcntl.flock, file, TRY) == errno.EAGAIN
        files[0].write(b"mine")
        os.fsync(files[0].fileno())


def test_a_revoked_key_stops_the_reads_of_open_files(flash_cluster, client, volume, tmp_path):
    volume.put("f", bytes(3 * MIB))
    key = client.keys.create(volumes=[volume.name], actions=["read", "list"])
    with (
        Mount(flash_cluster, volume.name, tmp_path / "m", key=key.token) as root,
        (root / "f").open("rb", buffering=0) as file,
    ):
        assert os.pread(file.fileno(), 10, 0) == bytes(10)
        client.keys.revoke(key.id)
        wait_for("the refusal", lambda: errno_of(os.pread, file.fileno(), 10, 0), WAIT_S)
        for offset in (0, 2 * MIB):
            assert errno_of(os.pread, file.fileno(), 10, offset) == errno.EACCES


@pytest.mark.parametrize("is_open", [False, True])
def test_a_revoked_key_ends_the_access_to_a_snapshot(
    flash_cluster, client, volume, tmp_path, is_open
):
    volume.put("d/f", b"secret")
    volume.snapshot("monday")
    key = client.keys.create(volumes=[volume.name])
    with (
        Mount(flash_cluster, f"{volume.name}@monday", tmp_path / "m", key=key.token) as root,
        contextlib.ExitStack() as stack,
    ):
        calls = [(os.listdir, root), (os.listdir, root / "d"), (os.stat, root / "d/f")]
        if is_open:
            stack.callback(os.close, directory := os.open(root / "d", os.O_RDONLY))
            stack.callback(os.close, file := os.open(root / "d/f", os.O_RDONLY))
            calls = [(os.listdir, directory), (os.pread, file, 6, 0), (os.fstat, file)]
        assert [errno_of(*it) for it in calls * 2] == [0] * 6
        client.keys.revoke(key.id)
        refused = [errno.EACCES] * 3
        wait_for("the refusals", lambda: [errno_of(*it) for it in calls] == refused, WAIT_S)


def bytes_sent(cluster):
    """Counts what the cluster's data nodes have sent, once their reports have settled."""
    counts = []

    def has_settled():
        nodes = cluster.admin.status().nodes
        counts.append((time.monotonic(), sum(node.load.bytes_out for node in nodes)))
        return counts[-1][0] - next(at for at, it in counts if it == counts[-1][1]) > 3

    wait_for("the reports", has_settled, WAIT_S)
    return counts[-1][1]


@pytest.mark.full
def test_a_random_sample_of_a_mapped_file_fetches_little(own_cluster, tmp_path):
    with own_cluster.connect() as cluster:
        cluster.volume("data", create=True).put("tokens", b"\1" * (96 * MIB))
    offsets = [number * 8 * MIB + number * 80_000 + 140_000 for number in (7, 2, 9, 4, 1, 8, 3, 6)]
    with (
        Mount(own_cluster, "data", tmp_path / "m") as root,
        (root / "tokens").open("rb") as file,
        mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as tokens,
    ):
        before = bytes_sent(own_cluster)
        assert [tokens[at] for at in offsets] == [1] * len(offsets)
        assert bytes_sent(own_cluster) - before <= 1.5 * MIB * len(offsets)


@pytest.mark.full
def test_memory_stays_within_its_limit_however_many_names_are_listed(
    flash_cluster, volume, tmp_path
):
    count = 150_000
    for first in range(0, count, 2000):
        volume.batch.put(
            {f"{n % 3}/{n % 2 * n % 5000}/{n}": b"" for n in range(first, first + 2000)}
        )
    mount = Mount(flash_cluster, volume.name, tmp_path / "m", "--memory", "256MiB")
    with mount as root:
        kept = os.open(root / "1/1", os.O_RDONLY)
        assert sum(len(files) for _, _, files in os.walk(root)) == count
        assert Path(f"/proc/self/fd/{kept}").readlink() == root / "1/1"
        os.close(kept)
        status = Path(f"/proc/{mount.process.pid}/status").read_text()
        assert int(status.partition("VmHWM:")[2].split()[0]) << 10 < 256 * MIB
