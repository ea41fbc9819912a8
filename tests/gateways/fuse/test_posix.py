"""What POSIX promises within one mount."""

# These tests are about the system calls themselves.
# ruff: noqa: PTH108, PTH115, PTH123, PTH211

import errno
import mmap
import os
import random
import shutil
import socket
import stat
import subprocess
import tempfile
from pathlib import Path

import pytest

from holdfast.local_cluster.waiting import wait_for
from tests.support.fuse.mounts import WAIT_S, errno_of
from tests.support.privileges import require_root

MIB = 1 << 20


@pytest.mark.variations
def test_a_large_file_is_readable_while_it_is_written_and_is_an_object_once_closed(shared):
    data = random.Random(0).randbytes(MIB + 17) * 40
    with (shared.a / "large").open("w+b", buffering=0) as file:
        file.write(data)
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        assert os.pread(file.fileno(), len(data) + 1, 0) == data
    assert shared.volume.get(shared.prefix + "large") == data
    assert (shared.b / "large").read_bytes() == data


def test_attributes_that_are_set_before_close_are_stored_with_the_data(shared):
    require_root("give a file to another user")
    subprocess.run(["sync", shared.a], check=True, timeout=WAIT_S)  # Its creation may be deferred.
    position = shared.volume.info().position
    with (shared.a / "f").open("wb", buffering=0) as file:
        file.write(b"data")
        os.utime(file.fileno(), ns=(-5, 1_234_567_891))
        os.fchown(file.fileno(), 12, 34)
        os.fchmod(file.fileno(), 0o4710)
    found = (shared.b / "f").stat()
    assert (found.st_atime_ns, found.st_mtime_ns) == (-5, 1_234_567_891)
    assert (found.st_uid, found.st_gid, found.st_mode) == (12, 34, stat.S_IFREG | 0o4710)
    assert found.st_ino == shared.volume.stat(shared.prefix + "f").inode
    kinds = [change.kind for change in shared.volume.changes(position)]
    # Under a delegation, which depends on the tests before this one, a small file is one change.
    assert kinds == ["put", "write"] or (shared.mode, kinds) == ("write-back", ["put"])


def test_a_write_after_utime_sets_the_time_again(shared):
    with (shared.a / "f").open("wb", buffering=0) as file:
        os.utime(file.fileno(), (1, 1))
        file.write(b"data")
    assert (shared.b / "f").stat().st_mtime > 1e9


def test_permissions_hold_against_other_users(folder):
    require_root("act as another user")
    for name, mode in (("private", 0o600), ("public", 0o644)):
        (folder / name).write_text(name)
        (folder / name).chmod(mode)
    script = "cat private; cat public; touch new"
    ended = subprocess.run(
        ["sh", "-c", script], cwd=folder, user=4321, group=4321, capture_output=True, timeout=WAIT_S
    )
    assert (ended.stdout, ended.stderr.count(b"Permission denied")) == (b"public", 2)


def test_a_set_group_id_directory_passes_its_group_on(folder):
    require_root("give a directory to another group")
    os.chown(folder, -1, 77)
    folder.chmod(0o2775)
    (folder / "d").mkdir()
    (folder / "d/f").touch()
    assert (folder / "d/f").stat().st_gid == 77


def test_hard_links_share_content_and_a_file_survives_the_name_that_opened_it(shared):
    (shared.a / "one").write_bytes(b"1")
    os.link(shared.a / "one", shared.a / "two")
    assert (shared.b / "one").stat().st_nlink == 2
    with (shared.b / "one").open("ab") as file:
        (shared.b / "one").unlink()
        file.write(b"2")
    assert (shared.a / "two").read_bytes() == b"12"
    assert (shared.a / "two").stat().st_nlink == 1


def test_an_unlinked_file_stays_usable_and_leaves_nothing_behind(shared):
    data = random.Random(1).randbytes(MIB)
    (shared.a / "f").write_bytes(data)
    with (shared.a / "f").open("r+b", buffering=0) as file:
        (shared.a / "f").unlink()
        os.pwrite(file.fileno(), data * 34, 3 * MIB)
        os.fchmod(file.fileno(), 0o600)
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        found = os.fstat(file.fileno())
        assert (found.st_nlink, stat.S_IMODE(found.st_mode)) == (0, 0o600)
        assert file.read() == data + bytes(2 * MIB) + data * 34
        with open(f"/proc/self/fd/{file.fileno()}", "rb") as again:
            assert again.read(100) == data[:100]
    with tempfile.TemporaryFile(dir=shared.a) as file:
        file.write(data)
    assert not list(shared.volume.list(shared.prefix))


def test_a_file_is_stored_under_the_name_that_it_has_at_close(shared):
    (shared.a / "d").mkdir()
    with (shared.a / "d/f").open("wb") as file:
        (shared.a / "d/f").rename(shared.a / "d/g")
        (shared.b / "d").rename(shared.b / "e")
        file.write(b"data")
    assert shared.volume.get(shared.prefix + "e/g") == b"data"


def test_sparse_files_have_holes(shared):
    with (shared.a / "f").open("wb", buffering=0) as file:
        os.pwrite(file.fileno(), b"x" * 8192, 1 << 33)
        file.truncate(1 << 34)
        assert errno_of(file.truncate, 1 << 41) == errno.EFBIG
        assert errno_of(os.pwrite, file.fileno(), b"x", 1 << 40) == errno.EFBIG
    with (shared.b / "f").open("rb", buffering=0) as file:
        assert os.fstat(file.fileno()).st_blocks == 16
        assert file.seek(0, os.SEEK_DATA) == 1 << 33
        assert file.seek(1 << 33, os.SEEK_HOLE) == (1 << 33) + 8192
        assert errno_of(file.seek, (1 << 33) + 8192, os.SEEK_DATA) == errno.ENXIO
        assert os.pread(file.fileno(), 4, (1 << 33) - 2) == b"\0\0xx"


def test_writes_through_a_memory_map_are_stored_even_after_close(shared):
    with (shared.a / "f").open("w+b") as file:
        file.truncate(3 * MIB)
        mapped = mmap.mmap(file.fileno(), 0)
    mapped[MIB : MIB + 5] = b"first"
    mapped.flush()
    assert shared.volume.get(shared.prefix + "f", MIB, 5) == b"first"
    mapped[-4:] = b"last"
    mapped.close()
    wait_for("the write", lambda: (shared.b / "f").read_bytes().endswith(b"last"), WAIT_S)


def test_a_file_that_stays_open_is_stored_after_a_few_seconds(shared):
    with (shared.a / "log").open("ab", buffering=0) as log, (shared.b / "log").open("rb") as tail:
        log.write(b"line")
        assert wait_for("the line", tail.read, WAIT_S) == b"line"


def test_extended_attributes(shared):
    first, second = shared.a / "f", shared.b / "f"
    first.touch()
    os.setxattr(first, "user.a", b"\0\xff", os.XATTR_CREATE)
    assert (os.listxattr(second), os.getxattr(second, "user.a")) == (["user.a"], b"\0\xff")
    assert errno_of(os.setxattr, second, "user.a", b"", os.XATTR_CREATE) == errno.EEXIST
    assert errno_of(os.setxattr, second, "user.b", b"", os.XATTR_REPLACE) == errno.ENODATA
    both = os.XATTR_CREATE | os.XATTR_REPLACE
    assert errno_of(os.setxattr, second, "user.b", b"", both) == errno.ENODATA
    assert errno_of(os.setxattr, second, "system.posix_acl_access", b"") == errno.EOPNOTSUPP
    os.setxattr(first, "user.b", bytes(65536))
    assert errno_of(os.setxattr, first, "user.c", bytes(65536)) == errno.ENOSPC
    os.removexattr(first, "user.a")
    assert errno_of(os.getxattr, first, "user.a") == errno.ENODATA
    assert errno_of(os.removexattr, first, "user.a") == errno.ENODATA
    assert os.getxattr(first, "user.b") == bytes(65536)


def test_special_files_and_symbolic_links(shared, monkeypatch):
    monkeypatch.chdir(shared.a)
    os.mkfifo("fifo")
    os.symlink("../" * 1000, "link")
    with socket.socket(socket.AF_UNIX) as server:
        server.bind("socket")
    assert (shared.b / "fifo").is_fifo()
    assert (shared.b / "socket").is_socket()
    assert os.readlink(shared.b / "link") == "../" * 1000


def test_names_that_a_volume_cannot_store_are_refused(folder):
    (folder / ("é" * 127)).touch()
    assert errno_of((folder / ("é" * 128)).touch) == errno.ENAMETOOLONG
    assert errno_of(os.mkdir, bytes(folder) + b"/\xff") == errno.EILSEQ
    assert errno_of(os.stat, bytes(folder) + b"/\xff") == errno.ENOENT


def test_a_listing_skips_nothing_while_its_entries_are_deleted(shared):
    names = {f"{number:04}" for number in range(1100)}
    shared.volume.batch.put({shared.prefix + name: b"" for name in names})
    seen = []
    with os.scandir(shared.a) as entries:
        for entry in entries:
            seen.append(entry.name)
            if len(seen) % 20 == 1:
                os.unlink(entry.path)
            if len(seen) == 1:
                (shared.a / "0902").unlink()
                shared.volume.batch.delete(f"{shared.prefix}{n:04}" for n in range(2, 20))
    assert [name for name in seen if name != "0902"] == sorted(names - {"0902"})
    assert not (shared.a / "0902").exists()


def test_a_refused_truncation_leaves_a_running_program_whole(folder):
    path = Path(shutil.copy(shutil.which("sleep"), folder))
    content = path.read_bytes()
    with subprocess.Popen([path, "600"]) as program:
        try:
            assert errno_of(os.open, path, os.O_RDONLY | os.O_TRUNC) == errno.ETXTBSY
        finally:
            program.kill()
    is_whole = path.read_bytes() == content
    assert is_whole
    os.close(os.open(path, os.O_RDONLY | os.O_TRUNC))
    assert path.read_bytes() == b""
