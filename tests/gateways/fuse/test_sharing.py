"""Two mounts and the object API on one volume."""

# These tests are about the system calls themselves.
# ruff: noqa: PTH208

import contextlib
import errno
import fcntl
import mmap
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore import backup_file
from tests.support.fuse.mounts import WAIT_S, Mount, errno_of, python
from tests.support.rounds import rounds


def test_an_open_sees_what_was_closed_elsewhere_whatever_is_cached(shared):
    first, second, key = shared.a / "f", shared.b / "f", shared.prefix + "f"

    def overwrite_with_the_same_size_and_time(data):
        times = first.stat()
        first.write_bytes(data)
        os.utime(first, ns=(times.st_atime_ns, times.st_mtime_ns))

    def replace(data):
        (shared.a / "new").write_bytes(data)
        (shared.a / "new").rename(first)

    assert not second.exists()
    for write, data in [
        (first.write_bytes, b"created"),
        (first.write_bytes, b"longer" * 1000),
        (overwrite_with_the_same_size_and_time, b"LONGER" * 1000),
        (first.write_bytes, b"short"),
        (replace, b"renamed"),
        (lambda data: shared.volume.put(key, data), b"an object"),
    ]:
        write(data)
        assert second.read_bytes() == data
    first.rename(shared.a / "g")
    assert errno_of(second.read_bytes) == errno.ENOENT
    assert os.listdir(shared.b) == ["g"]


def test_an_open_follows_a_directory_or_link_that_was_swapped_elsewhere(shared):
    for name in ("current", "next"):
        (shared.a / name).mkdir()
        (shared.a / name / "f").write_text(name)
    (shared.a / "link").symlink_to("current")
    assert (shared.b / "link/f").read_text() == "current"
    (shared.a / "current").rename(shared.a / "old")
    (shared.a / "next").rename(shared.a / "current")
    assert (shared.b / "current/f").read_text() == "next"
    (shared.a / "link").unlink()
    (shared.a / "link").symlink_to("old")
    assert (shared.b / "link/f").read_text() == "current"


@pytest.mark.parametrize("change", ["rename", "put", "delete", "move away"])
@pytest.mark.parametrize("last_seen", ["changed", "kept"])
def test_an_open_does_not_reach_a_file_through_its_other_hard_link(shared, change, last_seen):
    for number in range(5):
        changed, kept = f"changed-{number}", f"kept-{number}"
        (shared.a / "new").write_bytes(b"new")
        (shared.b / kept).write_bytes(b"old")
        os.link(shared.b / kept, shared.b / changed)
        assert (shared.b / f"{last_seen}-{number}").read_bytes() == b"old"
        match change:
            case "rename":
                (shared.a / "new").rename(shared.a / changed)
            case "put":
                shared.volume.put(shared.prefix + changed, b"new")
            case "delete":
                shared.volume.delete(shared.prefix + changed)
            case "move away":
                (shared.a / changed).rename(shared.a / f"moved-{number}")
        if change in ("rename", "put"):
            assert (shared.b / changed).read_bytes() == b"new"
        else:
            assert errno_of((shared.b / changed).read_bytes) == errno.ENOENT
        assert (shared.b / kept).read_bytes() == b"old"


def test_cached_attributes_follow_the_change_log(shared):
    for name in ("changed", "deleted", "renamed", "implicit/f"):
        shared.volume.put(shared.prefix + name, b"")
        assert (shared.b / name).exists()
    (shared.a / "changed").chmod(0o600)
    (shared.a / "deleted").unlink()
    shared.volume.delete(shared.prefix + "implicit/f")
    with (shared.b / "renamed").open():
        (shared.a / "renamed").rename(shared.a / "other")
        for name in ("deleted", "renamed", "implicit"):
            wait_for(f"the end of {name}", lambda n=name: not (shared.b / n).exists(), WAIT_S)
    assert (shared.b / "changed").stat().st_mode & 0o777 == 0o600


@pytest.mark.variations
@pytest.mark.parametrize("is_deleted_first", [False, True])
def test_a_file_that_is_replaced_again_and_again_is_never_stale(shared, is_deleted_first):
    key = shared.prefix + "implicit/f"
    shared.volume.put(key, b"0" * 2000)

    def replace():
        for number in range(rounds(40, 500)):
            if is_deleted_first:
                shared.volume.delete(key)
            shared.volume.put(key, b"%d" % (number % 10) * 2000)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(replace)
        while not writer.done():
            with contextlib.suppress(FileNotFoundError if is_deleted_first else ()):
                data = (shared.b / "implicit/f").read_bytes()
                assert data == data[:1] * 2000
        writer.result()


def test_one_mount_wins_an_exclusive_create_or_a_rename(shared):
    def create(path):
        os.close(os.open(path, os.O_CREAT | os.O_EXCL))

    with ThreadPoolExecutor(2) as pool:
        for _ in range(rounds(10, 200)):
            sides = (shared.a, shared.b)
            outcomes = pool.map(lambda side: errno_of(create, side / "lock"), sides)
            assert sorted(outcomes) == [0, errno.EEXIST]
            outcomes = pool.map(lambda side: errno_of(os.rename, side / "lock", side / "x"), sides)
            assert sorted(outcomes) == [0, errno.ENOENT]


def test_appends_from_two_mounts_are_all_kept(shared):
    def append(side, mark):
        for number in range(10):
            with (side / "log").open("a") as log:
                log.write(f"{mark}{number}\n" * 100)

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(append, (shared.a, shared.b), "ab"))
    expected = sorted(f"{mark}{number}" for mark in "ab" for number in range(10)) * 100
    for side in (shared.a, shared.b):
        assert sorted((side / "log").read_text().split()) == sorted(expected)


def test_an_append_beside_other_changes_overwrites_no_line_of_another_mount(shared):
    (shared.a / "log").write_bytes(b"0\n")
    with (shared.a / "log").open("r+b", 0) as header, (shared.a / "log").open("ab", 0) as log:
        header.write(b"1")
        log.write(b"from a\n")
        with (shared.b / "log").open("ab") as other:
            other.write(b"from b\n")
    assert sorted((shared.b / "log").read_text().splitlines()) == ["1", "from a", "from b"]


APPENDER = """
import os, sys
for number in range(int(sys.argv[3])):
    file = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)
    for _ in range(3):
        os.write(file, sys.argv[2].encode() * 3000 + bytes([10]))
    os.close(file)
"""


@pytest.mark.variations
def test_appended_lines_stay_whole_and_followers_see_them_in_their_final_places(shared):
    (shared.a / "log").touch()
    count, sides = rounds(25, 300), (shared.a, shared.b)
    total = 4 * count * 3 * 3001
    with contextlib.ExitStack() as stack:
        followers = {stack.enter_context((it / "log").open("rb", 0)): bytearray() for it in sides}
        followers[stack.enter_context((shared.a / "log").open("a+b", 0))] = bytearray()
        for side, letter in zip(sides * 2, "abcd", strict=True):
            stack.enter_context(python(APPENDER, side / "log", letter, str(count)))
        end_s = time.monotonic() + 2 * WAIT_S
        while min(map(len, followers.values())) < total and time.monotonic() < end_s:
            for file, seen in followers.items():
                seen.extend(os.pread(file.fileno(), 50_000, len(seen)))
    stored = shared.volume.get(shared.prefix + "log")
    assert sorted(stored.splitlines()) == sorted([it.encode() * 3000 for it in "abcd"] * count * 3)
    assert [seen == stored for seen in followers.values()] == [True] * 3


FOLLOWER = """
import os, sys
file, at = os.open(sys.argv[1], os.O_RDONLY), 0
while at < int(sys.argv[2]):
    at += len(data := os.pread(file, 64, at))
    assert 0 not in data, at
"""


def test_readers_get_no_zeros_while_another_program_learns_that_the_file_has_grown(shared):
    count, piece = rounds(150, 1500), b"x" * 30_001
    shared.volume.put(shared.prefix + "log", piece)
    command = [sys.executable, "-c", FOLLOWER, shared.a / "log", str(count * len(piece))]
    with contextlib.ExitStack() as stack:
        readers = [stack.enter_context(subprocess.Popen(command)) for _ in range(3)]
        for reader in readers:
            stack.callback(reader.kill)
        for _ in range(count - 1):
            shared.volume.append(shared.prefix + "log", piece)
            os.close(os.open(shared.a / "log", os.O_RDONLY))
        assert [it.wait(WAIT_S) for it in readers] == [0] * 3


@pytest.mark.variations
def test_what_the_kernel_has_cached_under_a_lease_ends_with_it(shared):
    def look():
        assert not (shared.a / f"absent-{number}").exists()
        assert sorted(os.listdir(shared.a)) == sorted(os.listdir(descriptor)) == names
        assert [(shared.a / name).read_text() for name in names] == [str(number)] * len(names)

    descriptor, names = os.open(shared.a, os.O_RDONLY), []
    try:
        for number in range(2):
            end_s = time.monotonic() + 1.5  # A recalled mount waits before it asks for a lease.
            while time.monotonic() < end_s:
                look()
            os.close(descriptor)
            descriptor = os.open(shared.a, os.O_RDONLY)
            look()
            names.append(f"absent-{number}")
            shared.volume.batch.put({shared.prefix + it: b"%d" % (number + 1) for it in names})
            assert (shared.a / names[-1]).exists()
            assert sorted(os.listdir(descriptor)) == names
    finally:
        os.close(descriptor)


@pytest.mark.variations
def test_the_first_call_after_a_lock_on_another_file_has_the_present_size(shared):
    (shared.a / "f").write_bytes(b"first")
    with (shared.a / "f").open("rb", 0) as file:
        for data in (b"longer" * 2, b"LONGER" * 2, b"short"):
            for is_seek in (False, True):
                os.pread(file.fileno(), 100, 0)
                (shared.b / "f").write_bytes(content := data * (1 + is_seek))
                with (shared.a / "lock").open("w") as lock:
                    fcntl.flock(lock, fcntl.LOCK_EX)
                    if is_seek:
                        assert file.seek(0, os.SEEK_END) == len(content)
                    assert os.pread(file.fileno(), 100, 0) == content
        (shared.b / "f").write_bytes(content.upper())
        with (shared.a / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            assert os.pread(file.fileno(), 100, 0) == content.upper()


@pytest.mark.variations
def test_a_directory_that_another_client_has_moved_can_be_moved_on(shared):
    for name in ("todo/job", "doing", "done"):
        (shared.a / name).mkdir(parents=True)
    (shared.a / "todo/job/f").touch()
    (shared.b / "todo/job").rename(shared.b / "doing/job")
    (shared.a / "doing/job").rename(shared.a / "done/job")
    (shared.b / "done/job").rename(shared.b / "todo/job")
    (shared.a / "todo/job").rename(shared.a / "done/again")
    assert os.listdir(shared.b / "done/again") == ["f"]


def test_a_directory_that_has_left_the_mount_does_not_look_empty(flash_cluster, volume, tmp_path):
    volume.batch.put({"w/moved/f": b"", "w/kept": b""})
    with Mount(flash_cluster, f"{volume.name}/w", tmp_path / "m") as root:
        moved = os.open(root / "moved", os.O_RDONLY)
        try:
            volume.rename("w/moved", "outside")
            assert errno_of(os.listdir, moved) == errno.ESTALE
        finally:
            os.close(moved)
        volume.rename("w", "elsewhere")
        assert errno_of(os.listdir, root) == errno.ESTALE


def test_writes_of_two_mounts_to_different_ranges_are_merged(shared):
    (shared.a / "f").write_bytes(b"....")
    with (shared.a / "f").open("r+b") as first, (shared.b / "f").open("r+b") as second:
        assert first.read() == second.read()
        os.pwrite(first.fileno(), b"a", 0)
        os.pwrite(second.fileno(), b"b", 3)
    assert (shared.a / "f").read_bytes() == (shared.b / "f").read_bytes() == b"a..b"


def test_an_open_file_and_its_map_follow_a_change_within_the_file(shared):
    (shared.a / "f").write_bytes(b"0" * 10_000)
    with (
        (shared.a / "f").open("rb", 0) as file,
        mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped,
    ):
        for old, new in (b"01", b"12"):
            assert os.pread(file.fileno(), 1, 0)[0] == mapped[5000] == old
            shared.volume.write(shared.prefix + "f", 0, bytes([new]) * 10_000)
            wait_for("the new bytes", lambda new=new: mapped[5000] == new, WAIT_S)
        assert os.pread(file.fileno(), 1, 0) == b"2"


def test_a_memory_map_does_not_undo_the_write_of_another_mount(shared):
    (shared.a / "f").write_bytes(b"....")
    descriptor = os.open(shared.a / "f", os.O_RDWR)
    try:
        with mmap.mmap(descriptor, 0) as mapped:
            mapped[0:1] = b"a"
            mapped.flush()
            mapped[1:2] = b"a"
            with (shared.b / "f").open("r+b", 0) as other:
                os.pwrite(other.fileno(), b"b", 3)
            mapped.flush()
            assert shared.volume.get(shared.prefix + "f") == b"aa.b"
            mapped[2:3] = b"a"
            with (shared.b / "f").open("r+b", 0) as other:
                os.pwrite(other.fileno(), b"b", 2)
            assert errno_of(mapped.flush) == errno.EIO
    finally:
        errno_of(os.close, descriptor)
    assert shared.volume.get(shared.prefix + "f") == b"aabb"


def test_two_mounts_fill_their_parts_of_a_file_through_memory_maps(shared):
    half = 300_001
    shared.volume.put(shared.prefix + "f", bytes(2 * half))
    with contextlib.ExitStack() as stack:
        files = [stack.enter_context((it / "f").open("r+b")) for it in (shared.a, shared.b)]
        first, second = (stack.enter_context(mmap.mmap(it.fileno(), 0)) for it in files)
        for letters in (b"ab", b"cd", b"ad"):
            first[:half], second[half:] = letters[:1] * half, letters[1:] * half
            first.flush()
            second.flush()
            assert shared.volume.get(shared.prefix + "f") == first[:half] + second[half:]
    assert shared.volume.get(shared.prefix + "f") == b"a" * half + b"d" * half


def test_the_content_of_a_directory_makes_a_move_fail(shared, tmp_path):
    shared.volume.objects.put(shared.prefix + "d/", b"content")
    shared.volume.put(shared.prefix + "d/f", b"x")
    assert os.listdir(shared.a) == ["d"]
    assert subprocess.run(["mv", shared.a / "d", tmp_path], capture_output=True).returncode
    assert (tmp_path / "d" / "f").read_bytes() == b"x"
    assert shared.volume.stat(shared.prefix + "d/").size == len(b"content")


def test_an_open_with_truncation_shows_others_no_empty_file(shared):
    (shared.a / "f").write_bytes(b"old")
    position = shared.volume.info().position
    (shared.a / "f").write_bytes(b"new")
    assert (shared.b / "f").read_bytes() == b"new"
    assert 0 not in [it.size for it in shared.volume.changes(position) if it.kind == "write"]


def test_a_file_deleted_elsewhere_stays_readable_but_close_reports_lost_writes(shared):
    (shared.a / "f").write_bytes(b"x" * 5000)
    descriptor = os.open(shared.b / "f", os.O_RDWR)
    try:
        (shared.a / "f").unlink()
        assert os.read(descriptor, 6000) == b"x" * 5000
        os.write(descriptor, b"lost")
    finally:
        assert errno_of(os.close, descriptor) == errno.ESTALE


def test_a_directory_of_objects_stays_when_the_mount_empties_it(shared):
    shared.volume.put(shared.prefix + "d/f", b"")
    (shared.a / "d/f").unlink()
    assert os.listdir(shared.b / "d") == []
    (shared.a / "d").rmdir()


def test_keys_that_cannot_be_names_fail_a_copy_and_are_never_deleted(shared, tmp_path):
    for key in ("a", "a/b", "d//f", "d/" + "x" * 256):
        shared.volume.put(shared.prefix + key, key.encode())
    assert sorted(os.listdir(shared.a)) == ["a", "a%2F.holdfast-unreachable", "d"]
    assert (shared.a / "a").read_bytes() == (shared.b / "a").read_bytes() == b"a"
    assert [errno_of(it.stat) for it in (shared.a / "d").iterdir()] == [errno.EINVAL] * 2
    command = ["cp", "-a", shared.a, tmp_path / "copy"]
    copied = subprocess.run(command, capture_output=True, text=True, check=False, timeout=WAIT_S)
    assert copied.returncode and copied.stderr.count("holdfast-unreachable") == 3
    assert (tmp_path / "copy/a").read_bytes() == b"a"
    assert errno_of((shared.a / "d").rmdir) == errno.ENOTEMPTY
    (shared.a / "a").unlink()
    assert (shared.a / "a/b").read_bytes() == b"a/b"


def test_the_first_access_succeeds_after_another_client_has_changed_the_top_directory(
    flash_cluster, volume, tmp_path
):
    """Only an ordinary user can fail this, because the kernel checks no mode against root."""
    with Mount(flash_cluster, volume.name, tmp_path / "m") as point:
        read_from_s = time.monotonic() + 1.5  # The mount must then read the change log first.
        volume.put("d/f", b"data")
        wait_for("an old view of the change log", lambda: time.monotonic() > read_from_s, WAIT_S)
        assert (point / "d/f").read_bytes() == b"data"


def test_a_mount_is_no_disk_for_a_backup(shared):
    assert backup_file.disks_of(shared.a) == [backup_file.NO_DISK]
