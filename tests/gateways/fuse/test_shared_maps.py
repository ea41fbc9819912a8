"""Two mounts write one page through shared memory maps."""

import contextlib
import ctypes
import errno
import fcntl
import mmap
import os
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast.local_cluster.waiting import wait_for
from tests.support.fuse.mounts import WAIT_S, python
from tests.support.rounds import rounds

RUN_S = 300
OWN_BYTES = """
import mmap, random, sys
path, at, count = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
choose = random.Random(at)
with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
    for number in range(count):
        mapped[at + number] = 1
        if choose.random() < 0.5:
            mapped.flush()
    mapped.flush()
"""
BUSY = """
import os, sys
descriptor = os.open(sys.argv[1], os.O_RDWR)
print("writing")
for number in range(100_000):
    os.pwrite(descriptor, bytes([number % 256]), 100)
    os.fsync(descriptor)
"""
PARTS = """
import mmap, random, sys
path, at, nbytes = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
    data = random.Random(at).randbytes(nbytes)
    for done in range(0, nbytes, 300_000):
        mapped[at + done : at + done + 300_000] = data[done : done + 300_000]
        mapped.flush()
"""
TRUNCATE = "import os, sys; os.truncate(sys.argv[1], 100)"
TURNS = """
import fcntl, mmap, sys
with open(sys.argv[1], "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
    for _ in range(int(sys.argv[2])):
        fcntl.lockf(file, fcntl.LOCK_EX)
        mapped[0] ^= 1
        mapped[1:5] = (int.from_bytes(mapped[1:5]) + 1).to_bytes(4)
        mapped.flush()
        fcntl.lockf(file, fcntl.LOCK_UN)
"""


@pytest.fixture
def stored(shared):
    """Makes a file of one page, and returns a function that reads it past the mounts."""
    shared.volume.put(shared.prefix + "f", bytes(4096))
    return lambda: shared.volume.get(shared.prefix + "f")


@contextlib.contextmanager
def opened(folder):
    with (folder / "f").open("r+b", 0) as file, mmap.mmap(file.fileno(), 0) as mapped:
        yield file.fileno(), mapped


def run_both(script, first, second):
    with python(script, *map(str, first)) as one, python(script, *map(str, second)) as other:
        assert [one.wait(RUN_S), other.wait(RUN_S)] == [0, 0]


def test_a_dirty_page_that_is_dropped_comes_back_with_the_others_change(shared, stored):
    with opened(shared.a) as (other, _), opened(shared.b) as (_, mapped):
        mapped[100] = 1
        os.pwrite(other, b"\7", 0)
        os.fsync(other)
        # An open drops the outdated page, which hands its old bytes to the mount.
        with (shared.b / "f").open("rb"):
            assert mapped[0] == 7
        for value in (2, 3):
            mapped[100] = value
            mapped.flush()
            assert (stored()[0], stored()[100]) == (7, value)


def test_a_map_may_undo_what_its_own_mount_has_written(shared, stored):
    with opened(shared.a) as (other, _), opened(shared.b) as (own, mapped):
        assert mapped[0] == 0
        os.pwrite(own, b"b", 100)
        os.pwrite(other, b"a", 0)
        os.fsync(other)
        os.fsync(own)
        mapped[100] = 0
        mapped.flush()
        wait_for("the other's change", lambda: mapped[:1] == b"a", WAIT_S)
    assert stored() == b"a" + bytes(4095)


@pytest.mark.parametrize("value", [0, 2])
def test_a_write_under_a_lock_is_kept_beside_an_older_dirty_page(shared, stored, value):
    os.truncate(shared.a / "f", 3 * 4096)
    with opened(shared.a) as (own, mapped):
        mapped[8192] = 7
        with opened(shared.b) as (other, _):
            fcntl.lockf(other, fcntl.LOCK_EX)
            os.pwrite(other, b"\1", 0)
        fcntl.lockf(own, fcntl.LOCK_EX)
        os.pwrite(own, bytes([value]), 0)
        os.fsync(own)
    assert (stored()[0], stored()[8192]) == (value, 7)


def test_a_direct_read_does_not_make_an_old_page_pass_as_current(shared, stored):
    with opened(shared.a) as (_, mapped), mmap.mmap(-1, 4096) as aligned:
        direct = os.open(shared.a / "f", os.O_RDONLY | os.O_DIRECT)
        try:
            assert mapped[0] == 0
            with opened(shared.b) as (other, _):
                os.pwrite(other, b"\7", 0)
            # This commit tells the mount of the change, and drops no page.
            mapped[100] = 1
            mapped.flush()
            assert os.preadv(direct, [aligned], 0) == 4096 and aligned[0] == 7
            mapped[100] = 2
            mapped.flush()
        finally:
            os.close(direct)
    assert (stored()[0], stored()[100]) == (7, 2)


def test_a_map_may_undo_a_change_that_it_has_seen(shared, stored):
    os.truncate(shared.a / "f", 2 * 4096)
    with opened(shared.a) as (_, first), opened(shared.b) as (_, second):
        for turn in range(rounds(4, 40)):
            mapped, seen = (first, second)[turn % 2], turn % 2

            def has_seen(mapped=mapped, seen=seen, turn=turn):
                mapped[4096 + seen] = turn + 1  # This keeps the next page dirty.
                return mapped[0] == seen

            wait_for("the other's change", has_seen, WAIT_S)
            mapped[0] = 1 - seen
            mapped.flush()
            assert stored()[0] == 1 - seen


def write_elsewhere(shared, offset, data):
    shared.volume.write(shared.prefix + "f", offset, data)


def punch(descriptor, offset, length):
    arguments = descriptor, 3, ctypes.c_long(offset), ctypes.c_long(length)
    assert ctypes.CDLL(None).fallocate(*arguments) == 0


@pytest.mark.parametrize("is_learned", [False, True])
@pytest.mark.parametrize("value", [0, 2, "hole"])
def test_a_map_does_not_undo_a_later_write_of_its_mount(shared, stored, value, is_learned):
    with opened(shared.a) as (own, mapped):
        assert mapped[0] == 0
        write_elsewhere(shared, 0, b"\1\1")
        if is_learned:
            mapped[100] = 1
            mapped.flush()
        if value == "hole":
            punch(own, 0, 1)
        else:
            os.pwrite(own, bytes([value]), 0)
        for number in (8, 9):
            mapped[100] = number
            mapped.flush()
            assert (*stored()[:2], stored()[100]) == (0 if value == "hole" else value, 1, number)


@pytest.mark.parametrize("learns_by", ["lock", "open", "commit"])
def test_a_map_keeps_what_another_client_has_appended_to_its_last_page(shared, stored, learns_by):
    shared.volume.put(shared.prefix + "f", b"x" * 100)
    with opened(shared.a) as (own, mapped):
        write_elsewhere(shared, 100, b"appended")
        if learns_by == "lock":
            fcntl.lockf(own, fcntl.LOCK_EX)
        elif learns_by == "open":
            (shared.a / "f").open("r+b").close()
        else:
            os.pwrite(own, b"x", 50)
            os.fsync(own)
        mapped[0] = 1
        os.pwrite(own, b"z", 200)
        mapped.flush()
        assert stored() == (b"\1" + b"x" * 99 + b"appended").ljust(200, b"\0") + b"z"


@pytest.mark.parametrize("is_sparse", [False, True])
def test_a_map_does_not_undo_a_truncation(shared, stored, is_sparse):
    shared.volume.put(shared.prefix + "f", b"" if is_sparse else b"x" * 3 * 4096)
    os.truncate(shared.a / "f", 3 * 4096)
    with opened(shared.a) as (_, mapped):
        mapped[4096] = 9
        shared.volume.truncate(shared.prefix + "f", 4100)
        mapped.flush()
    assert (len(stored()), stored()[4096]) == (4100, 9)


def test_a_dirty_file_that_another_client_has_extended_can_be_truncated_by_name(shared, stored):
    with opened(shared.a) as (own, mapped):
        mapped[0] = 1
        write_elsewhere(shared, 4096, b"appended")
        # No lookup of this path updates the size first. A process can be killed if the call hangs.
        with python(TRUNCATE, f"/proc/{os.getpid()}/fd/{own}") as truncating:
            assert truncating.wait(WAIT_S) == 0
        mapped.flush()
    assert stored() == b"\1" + bytes(99)


def test_a_map_keeps_the_last_byte_of_a_file_that_many_open_while_it_grows(shared):
    def open_often(path):
        for _ in range(3):
            path.open("r+b").close()

    with ThreadPoolExecutor(6) as pool:
        for number in range(rounds(10, 400)):
            name, path = f"{shared.prefix}{number}", shared.a / str(number)
            shared.volume.put(name, b"x" * 100)
            with path.open("rb"):
                shared.volume.write(name, 100, b"x" * 4900)
                opens = pool.map(open_often, [path] * 6)
                with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
                    mapped[4999] = 2
                    list(opens)
                    mapped.flush()
            assert shared.volume.get(name) == b"x" * 4999 + b"\2"


def test_a_map_that_changes_a_byte_to_an_outdated_value_is_stored_or_told(shared, stored):
    with opened(shared.a) as (_, mapped):
        for value in (1, 2):
            mapped[100] = value
            write_elsewhere(shared, 0, bytes([value]))
            mapped.flush()
        # The mount may have refreshed the page, and nobody can see a write that changes nothing.
        mapped[0] = expected = 0 if mapped[0] == 1 else 1
        try:
            mapped.flush()
        except OSError as error:
            expected = 2 if error.errno == errno.EIO else None
        assert stored()[0] == expected
        mapped[100] = 3
        mapped.flush()
        assert (stored()[0], stored()[100]) == (expected, 3)


def test_a_map_may_undo_a_value_that_another_client_has_written_too(shared, stored):
    with opened(shared.a) as (_, mapped):
        assert mapped[0] == 0
        write_elsewhere(shared, 0, b"\1")
        for value in (1, 0):
            mapped[0] = value
            mapped.flush()
            assert stored()[0] == value


@pytest.mark.parametrize("is_mapped", [False, True])
def test_a_lock_file_guards_another_file_that_stays_open(shared, stored, is_mapped):
    with contextlib.ExitStack() as stack:
        sides = [
            (*stack.enter_context(opened(it)), stack.enter_context((it / "lock").open("w")))
            for it in (shared.a, shared.b)
        ]
        for descriptor, mapped, lock in sides * 10:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if is_mapped:
                mapped[0] += 1
                mapped.flush()
            else:
                os.pwrite(descriptor, bytes([os.pread(descriptor, 1, 0)[0] + 1]), 0)
            fcntl.flock(lock, fcntl.LOCK_UN)
    assert stored()[0] == 20


def test_a_map_that_grows_its_file_gets_past_a_busy_writer_of_its_page(shared, stored):
    with python(BUSY, str(shared.b / "f")) as busy, opened(shared.a) as (own, mapped):
        assert busy.stdout.readline() == "writing\n"
        for number in range(1, 6):
            mapped[0] = number
            os.ftruncate(own, 4096 * (1 + number))
            mapped.flush()
            assert (stored()[0], len(stored())) == (number, 4096 * (1 + number))


def test_random_writes_to_different_bytes_are_all_kept(shared, stored):
    choose, values = random.Random(1), [0, 0]
    with opened(shared.a) as (_, first), opened(shared.b) as (_, second):
        for _ in range(rounds(150, 3000)):
            side = choose.randrange(2)
            folder, mapped = ((shared.a, first), (shared.b, second))[side]
            step = choose.choice(["write", "write", "sync", "open"])
            if step == "write":
                assert mapped[side] == values[side]
                mapped[side] = values[side] = choose.randrange(3)
            elif step == "sync":
                mapped.flush()
                assert stored()[side] == values[side]
            else:
                (folder / "f").open("rb").close()
        first.flush()
        second.flush()
    assert list(stored()[:2]) == values


def test_programs_that_write_different_bytes_at_the_same_time_lose_none(shared, stored):
    count = rounds(400, 2000)
    run_both(OWN_BYTES, (shared.a / "f", 0, count), (shared.b / "f", count, count))
    assert stored() == (b"\1" * 2 * count).ljust(4096, b"\0")


def test_programs_that_fill_their_halves_at_the_same_time_lose_nothing(shared_alone):
    shared, half = shared_alone, 300_000 * rounds(60, 200)
    shared.volume.put(shared.prefix + "f", b"")
    os.truncate(shared.a / "f", 2 * half)
    run_both(PARTS, (shared.a / "f", 0, half), (shared.b / "f", half, half))
    stored = shared.volume.get(shared.prefix + "f")
    is_whole = stored == random.Random(0).randbytes(half) + random.Random(half).randbytes(half)
    assert is_whole


def test_programs_that_take_turns_under_a_lock_share_bytes(shared, stored):
    count = rounds(20, 500)
    run_both(TURNS, (shared.a / "f", count), (shared.b / "f", count))
    assert stored()[:5] == b"\0" + (2 * count).to_bytes(4)
