"""flock and fcntl locks between mounts."""

# These tests are about the system calls themselves.
# ruff: noqa: PTH208

import errno
import fcntl
import os
import signal
import sqlite3
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from itertools import cycle

import pytest

from holdfast.local_cluster.waiting import wait_for
from tests.support.fuse.mounts import WAIT_S, Mount, errno_of, is_in_kernel, python
from tests.support.rounds import rounds

TRY = fcntl.LOCK_EX | fcntl.LOCK_NB
WAITER = """
import fcntl, sys
file = open(sys.argv[1], "r+")
print(file.read())
try:
    getattr(fcntl, sys.argv[2])(file, fcntl.LOCK_EX)
    file.seek(0)
    print(file.read())
except KeyboardInterrupt:
    print("interrupted")
input()
"""


@pytest.fixture
def files(shared):
    (shared.a / "f").write_text("old")
    with (shared.a / "f").open("r+b", 0) as first, (shared.b / "f").open("r+b", 0) as second:
        yield first, second


def test_byte_ranges_conflict_only_where_they_overlap(files):
    first, second = files
    fcntl.lockf(first, fcntl.LOCK_EX, 10, 10)
    fcntl.lockf(first, fcntl.LOCK_SH, 0, 30)
    assert errno_of(fcntl.lockf, second, TRY, 1, 19) == errno.EAGAIN
    assert errno_of(fcntl.lockf, second, TRY, 1, 1 << 62) == errno.EAGAIN
    fcntl.lockf(second, TRY, 10, 20)
    fcntl.lockf(second, fcntl.LOCK_SH | fcntl.LOCK_NB, 5, 30)
    fcntl.flock(second, TRY)
    query = struct.pack("hhqqi4x", fcntl.F_RDLCK, 0, 0, 0, 0)
    found = struct.unpack("hhqqi4x", fcntl.fcntl(second, fcntl.F_GETLK, query))
    assert found[:4] == (fcntl.F_WRLCK, 0, 10, 10)
    fcntl.lockf(first, fcntl.LOCK_UN, 2, 14)
    fcntl.lockf(second, TRY, 2, 14)


def test_any_close_releases_fcntl_locks_and_only_the_last_releases_flock(files):
    first, second = files
    fcntl.lockf(first, TRY)
    fcntl.flock(first, TRY)
    os.close(os.dup(first.fileno()))
    fcntl.lockf(second, TRY)
    assert errno_of(fcntl.flock, second, TRY) == errno.EAGAIN
    first.close()
    wait_for("the release", lambda: not errno_of(fcntl.flock, second, TRY), WAIT_S)


@pytest.mark.parametrize("call", ["flock", "lockf"])
def test_a_waiter_gets_the_lock_with_the_data_and_loses_it_when_killed(files, call):
    (first, second), lock = files, getattr(fcntl, call)
    lock(first, TRY)
    with python(WAITER, second.name, call) as waiter:
        assert waiter.stdout.readline() == "old\n"
        first.write(b"new")
        lock(first, fcntl.LOCK_UN)
        assert waiter.stdout.readline() == "new\n"
        assert errno_of(lock, first, TRY) == errno.EAGAIN
    lock(first, fcntl.LOCK_EX)


@pytest.mark.variations
@pytest.mark.parametrize("call", ["flock", "lockf"])
def test_no_lock_is_left_behind_when_one_owner_locks_and_unlocks_at_once(shared, call):
    """The kernel also gives a new description the owner of one whose release is still under way."""
    names, lock = [f"f{number}" for number in range(16)], getattr(fcntl, call)

    def is_granted(file):
        return not errno_of(lock, file, TRY)

    with ThreadPoolExecutor(2 * len(names)) as threads:
        for _ in range(6):
            with ExitStack() as stack:
                opened = [stack.enter_context((shared.a / it).open("ab", 0)) for it in names]
                list(threads.map(lock, opened, cycle([fcntl.LOCK_EX])))
                twice = [file for file in opened for _ in range(2)]
                list(threads.map(lock, twice, cycle([fcntl.LOCK_UN, fcntl.LOCK_EX])))
            for name in names:
                with (shared.b / name).open("ab", 0) as other:
                    wait_for("the release", partial(is_granted, other), WAIT_S)
                    lock(other, fcntl.LOCK_UN)


def test_a_signal_ends_the_wait_for_a_lock(files):
    first, second = files
    fcntl.flock(first, TRY)
    with python(WAITER, second.name, "flock") as waiter:
        waiter.stdout.readline()
        wait_for("the wait", lambda: is_in_kernel(waiter), WAIT_S)
        waiter.send_signal(signal.SIGINT)
        assert waiter.stdout.readline() == "interrupted\n"
        fcntl.flock(first, fcntl.LOCK_UN)
        fcntl.flock(second, TRY)


def test_a_file_can_be_locked_after_it_was_unlinked(shared, files):
    (shared.a / "f").unlink()
    for file in files:
        fcntl.flock(file, TRY)
        fcntl.flock(file, fcntl.LOCK_UN)
    assert not os.listdir(shared.b)


def test_an_unlinked_file_can_be_locked_under_a_delegation(flash_cluster, volume, tmp_path):
    with Mount(flash_cluster, volume.name, tmp_path / "m", "--write-back") as root:
        with (root / "f").open("wb") as file:
            (root / "f").unlink()
            fcntl.flock(file, TRY)


@pytest.mark.parametrize("name", ["db-shm", "lock.mdb"])
def test_shared_memory_is_locked_by_one_mount_at_a_time(shared, name):
    with (shared.a / name).open("w+b") as first, (shared.b / name).open("r+b") as second:
        fcntl.lockf(first, fcntl.LOCK_SH, 1, 128)
        assert errno_of(fcntl.lockf, second, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, 5) == errno.EAGAIN
        assert errno_of(fcntl.lockf, second, fcntl.LOCK_SH, 1, 5) == errno.ENOLCK
        with (shared.b / name).open("rb") as reader:
            assert errno_of(fcntl.lockf, reader, fcntl.LOCK_SH) == errno.ENOLCK
        fcntl.lockf(first, fcntl.LOCK_UN)
        fcntl.lockf(second, TRY)


INSERTER = """
import sqlite3, sys
input()
for number in range(int(sys.argv[2])):
    database = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=60)
    try:
        database.execute("PRAGMA synchronous=NORMAL")
        database.execute("INSERT INTO orders VALUES (?)", (f"{sys.argv[3]}{number}",))
        print(f"{sys.argv[3]}{number}")
    except sqlite3.OperationalError as error:
        assert "lock" in str(error), error.sqlite_errorname
    database.close()
"""


def test_sqlite_in_wal_mode_keeps_every_row_that_two_mounts_commit(shared):
    with closing(sqlite3.connect(shared.a / "db")) as database:
        database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE orders (name TEXT)")
    count = str(rounds(5, 40))
    with (
        python(INSERTER, shared.a / "db", count, "a") as first,
        python(INSERTER, shared.b / "db", count, "b") as second,
    ):
        for writer in (first, second):
            print(file=writer.stdin, flush=True)
        committed = first.stdout.read().split() + second.stdout.read().split()
        assert (first.wait(WAIT_S), second.wait(WAIT_S)) == (0, 0)
    with closing(sqlite3.connect(shared.b / "db")) as database:
        stored = [name for (name,) in database.execute("SELECT name FROM orders")]
    assert committed and sorted(stored) == sorted(committed)


@pytest.mark.full
def test_sqlite_in_wal_mode_is_refused_while_another_mount_has_it_open(durable):
    with closing(sqlite3.connect(durable.a / "db")) as first:
        first.executescript("PRAGMA journal_mode=WAL; CREATE TABLE orders (name TEXT)")
        with closing(sqlite3.connect(durable.b / "db")) as second:
            with pytest.raises(sqlite3.OperationalError, match="lock"):
                second.execute("SELECT * FROM orders")
