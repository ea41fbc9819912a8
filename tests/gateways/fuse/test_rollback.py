"""What returns through a rollback or an undelete is new to the programs that had it open."""

# These tests are about the system calls themselves.
# ruff: noqa: PTH208

import contextlib
import errno
import fcntl
import os

import pytest

from tests.support.fuse.mounts import Mount, errno_of

GOOD = b"the content of the snapshot"
TRY = fcntl.LOCK_EX | fcntl.LOCK_NB


@pytest.fixture(params=[[], ["--write-back"]], ids=["durable", "write-back"])
def root(request, flash_cluster, volume, tmp_path):
    with Mount(flash_cluster, volume.name, tmp_path / "m", *request.param) as point:
        yield point


@contextlib.contextmanager
def opened(paths, flags=os.O_RDWR):
    descriptors = {path.name: os.open(path, flags) for path in paths}
    try:
        yield descriptors
    finally:
        for descriptor in descriptors.values():
            errno_of(os.close, descriptor)


def write_through(descriptor):
    os.pwrite(descriptor, b"SCRATCH", 0)
    os.fsync(descriptor)


@pytest.mark.variations
def test_an_old_descriptor_reaches_only_a_file_that_the_rollback_has_left_alone(root, volume):
    (root / "tree").mkdir()
    removals = {
        "unlinked": (root / "unlinked").unlink,
        "deleted": lambda: volume.delete("deleted"),
        "replaced": lambda: volume.put("replaced", b"other"),
        "changed": lambda: (root / "changed").write_bytes(b"other"),
        "tree/below": lambda: volume.delete("tree", recursive=True),
    }
    paths = [root / name for name in (*removals, "kept")]
    for path in paths:
        path.write_bytes(GOOD)
    volume.snapshot("before")
    with opened(paths) as old:
        for descriptor in old.values():
            fcntl.flock(descriptor, TRY)
        for remove in removals.values():
            remove()
        os.write(old["unlinked"], b"before the rollback")
        volume.rollback("before")
        outcomes = {name: errno_of(write_through, it) for name, it in old.items()}
        assert outcomes == dict.fromkeys(old, errno.ESTALE) | {"unlinked": 0, "kept": 0}
        with opened(paths) as new:
            same = [it for it in old if os.fstat(old[it]).st_ino == os.fstat(new[it]).st_ino]
            assert same == [it for it in old if errno_of(fcntl.flock, new[it], TRY)] == ["kept"]
            numbers = [os.fstat(it).st_ino for it in new.values()]
    assert [path.stat().st_ino for path in paths] == numbers
    assert volume.batch.get(removals) == [GOOD] * len(removals)
    assert [(root / name).read_bytes() for name in removals] == [GOOD] * len(removals)
    assert volume.get("kept") == b"SCRATCH" + GOOD[7:]


@pytest.mark.variations
def test_a_directory_that_returns_can_be_used_although_its_old_self_is_open(root, volume):
    names = ("removed", "deleted", "kept")
    for name in names:
        (root / name).mkdir()
    volume.snapshot("before")
    with opened([root / name for name in names], os.O_RDONLY) as old:
        (root / "removed").rmdir()
        volume.delete("deleted/")
        volume.rollback("before")
        for name in names:
            (root / name / "new").write_bytes(b"")
        outcomes = [errno_of(lambda it=it: os.mkdir("old", dir_fd=it)) for it in old.values()]
        assert outcomes == [errno.ENOENT, errno.ESTALE, 0]
    assert [sorted(os.listdir(root / it)) for it in names] == [["new"], ["new"], ["new", "old"]]


@pytest.mark.variations
def test_an_undeleted_file_is_a_new_one(root, volume):
    volume.objects.configure(versioning="enabled")
    (root / "f").write_bytes(GOOD)
    with opened([root / "f"]) as old:
        (root / "f").unlink()
        assert volume.undelete("f") == 1
        assert (root / "f").stat().st_ino != os.fstat(old["f"]).st_ino
        write_through(old["f"])
    assert (root / "f").read_bytes() == volume.get("f") == GOOD


def test_without_the_whole_change_log_no_open_file_is_trusted(flash_cluster, volume, tmp_path):
    volume.put("f", GOOD)
    volume.update(changes_kept=1)
    volume.snapshot("before")
    with Mount(flash_cluster, volume.name, tmp_path / "m") as root, opened([root / "f"]) as old:
        volume.delete("f")
        volume.batch.put({f"other-{number}": b"" for number in range(5)})
        volume.rollback("before")
        assert errno_of(write_through, old["f"]) == errno.ESTALE
        assert (root / "f").read_bytes() == GOOD


@pytest.mark.variations
@pytest.mark.parametrize(
    "steps",
    [
        "mv w/d w/trash/d, rm w/trash",
        "rm w",
        "mv w/d/f w/d/g, put w/d/g",
        "mv w/d w/e, put w/e/f",
        "put w/d/f, mv w/d/f w/d/g, mv w/d w/e",
        "put w/new, mv w/new w/d/f",
        "mv w/d w/e, rollback before, rm w/d",
    ],
)
def test_a_file_that_was_removed_in_any_way_returns_as_a_new_one(
    flash_cluster, volume, tmp_path, steps
):
    commands = {
        "mv": volume.rename,
        "rm": lambda path: volume.delete(path, recursive=True),
        "put": lambda path: volume.put(path, b"other"),
        "rollback": volume.rollback,
    }
    volume.put("w/d/f", GOOD)
    volume.snapshot("before")
    mount = Mount(flash_cluster, f"{volume.name}/w", tmp_path / "m")
    with mount as root, opened([root / "d/f"]) as old:
        for command, *arguments in map(str.split, steps.split(",")):
            commands[command](*arguments)
        volume.rollback("before")
        assert errno_of(write_through, old["f"]) == errno.ESTALE
        assert (root / "d/f").read_bytes() == volume.get("w/d/f") == GOOD


@pytest.mark.variations
def test_what_a_rollback_only_moves_back_goes_on_working(root, volume):
    volume.put("d/sub/f", b"old")
    volume.delete("d", recursive=True)
    volume.batch.put({"d/sub/f": GOOD, "d/g": GOOD})
    volume.snapshot("before")
    with (
        opened([root / "d/sub"], os.O_RDONLY) as old,
        opened([root / "d/sub/f", root / "d/g"]) as files,
    ):
        (root / "d/g").rename(root / "h")
        (root / "d").rename(root / "e")
        (root / "e").rename(root / "last")
        volume.rollback("before")
        assert os.listdir(old["sub"]) == ["f"]
        os.mkdir("new", dir_fd=old["sub"])
        for descriptor in files.values():
            write_through(descriptor)
    assert volume.batch.get(["d/sub/f", "d/g"]) == [b"SCRATCH" + GOOD[7:]] * 2
    assert sorted(os.listdir(root / "d/sub")) == ["f", "new"]
