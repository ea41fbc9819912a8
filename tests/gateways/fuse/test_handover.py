"""`holdfast mount --replace`: programs notice nothing when another process takes a mount over."""

# These tests are about the system calls themselves.
# ruff: noqa: PTH208

import contextlib
import errno
import fcntl
import json
import mmap
import os
import random
import resource
import signal
import socket
import subprocess
import sys
import tempfile
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Event

import pytest

from holdfast.errors import DeadlineExceeded
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.fuse import mount_points
from holdfast_gateways.fuse.handover.channel import Channel, address_of
from holdfast_gateways.fuse.handover.successor import probing
from holdfast_proto import handover_pb2
from tests.support.fuse.model import SLOTS, Side, content, draw, outcome, read_uncached
from tests.support.fuse.mounts import (
    GIT,
    WAIT_S,
    Mount,
    environment,
    errno_of,
    is_in_kernel,
    python,
)
from tests.support.processes import run_command
from tests.support.rounds import draw_seed, rounds

pytestmark = pytest.mark.process

TRY = fcntl.LOCK_EX | fcntl.LOCK_NB
WAITER = """
import fcntl, sys
file = open(sys.argv[1], "r+")
print("open")
try:
    getattr(fcntl, sys.argv[2])(file, fcntl.LOCK_EX)
    print("locked")
except KeyboardInterrupt:
    print("interrupted")
input()
"""


@pytest.fixture(params=[(), ("--write-back",)], ids=["durable", "write-back"])
def mount(flash_cluster, volume, tmp_path, request):
    running = Mount(flash_cluster, volume.name, tmp_path / "m", "--lock-lease=3s", *request.param)
    with running:
        yield running


def test_open_files_and_directories_go_on(mount, volume):
    point, large = mount.path, random.Random(1).randbytes(3 << 20)
    names = {f"name-{number:04}" for number in range(600)}
    with ThreadPoolExecutor(16) as threads:
        list(threads.map(lambda name: volume.put(f"many/{name}", b""), names))
    for name in ("unlinked", "replaced", "scratch"):
        (point / name).write_bytes(large)
    (point / "mapped").write_bytes(b"before")
    with contextlib.ExitStack() as stack:

        def opened(name, mode):
            return stack.enter_context((point / name).open(mode, 0))

        dirty, log = opened("dirty", "w+b"), opened("log", "ab")
        unlinked, replaced = opened("unlinked", "rb"), opened("replaced", "rb")
        scratch = opened("scratch", "r+b")
        mapped = stack.enter_context(mmap.mmap(opened("mapped", "r+b").fileno(), 0))
        listing = stack.enter_context(os.scandir(point / "many"))
        seen = [next(listing).name]
        (point / "unlinked").unlink(), (point / "scratch").unlink()
        (point / "new").write_text("new"), (point / "new").rename(point / "replaced")
        dirty.write(b"one "), log.write(b"one "), scratch.write(b"one ")
        mapped[:3] = b"BEF"

        mount.replace()
        dirty.write(b"two "), log.write(b"two "), scratch.write(b"two ")
        mount.replace()

        assert read_uncached(dirty.fileno(), 99, 0) == b"one two "
        assert read_uncached(scratch.fileno(), 4 << 20, 0) == b"one two " + large[8:]
        assert read_uncached(unlinked.fileno(), 4 << 20, 0) == large
        assert read_uncached(replaced.fileno(), 4 << 20, 0) == large
        assert sorted(seen + [it.name for it in listing]) == sorted(names)
        mapped.flush()
    assert volume.get("dirty") == volume.get("log") == b"one two "
    assert volume.get("mapped") == b"BEFore"


def test_what_the_kernel_has_cached_does_not_outlast_a_change_by_another_client(mount, volume):
    for name in "abcdef":
        volume.put(f"d/{name}", b"old")
    for _ in range(3):  # This earns a lease, under which the kernel keeps names for an hour.
        assert [it.read_bytes() for it in (mount.path / "d").iterdir()] == [b"old"] * 6
    mount.replace()
    volume.delete("d/a"), volume.put("d/b", b"longer")
    wait_for("the delete", lambda: not (mount.path / "d/a").exists(), 20)
    wait_for("the size", lambda: (mount.path / "d/b").stat().st_size == 6, 20)
    assert sorted(os.listdir(mount.path / "d")) == list("bcdef")


@pytest.mark.parametrize("call", ["flock", "lockf"])
def test_locks_and_those_who_wait_for_them_go_on(mount, flash_cluster, volume, tmp_path, call):
    lock, path = getattr(fcntl, call), mount.path / "f"
    with contextlib.ExitStack() as stack:
        other = stack.enter_context(Mount(flash_cluster, volume.name, tmp_path / "other"))
        lock(held := stack.enter_context(path.open("w+b", 0)), TRY)
        patient, impatient = (stack.enter_context(python(WAITER, path, call)) for _ in range(2))
        for waiter in (patient, impatient):
            assert waiter.stdout.readline() == "open\n"
            wait_for("its wait", lambda waiter=waiter: is_in_kernel(waiter), WAIT_S)

        mount.replace(), mount.replace()

        rival = stack.enter_context((other / "f").open("r+b", 0))
        assert errno_of(lock, rival, TRY) == errno.EAGAIN
        impatient.send_signal(signal.SIGINT)
        assert impatient.stdout.readline() == "interrupted\n"
        held.write(b"fenced by the same session")
        lock(held, fcntl.LOCK_UN)
        assert patient.stdout.readline() == "locked\n"
        assert volume.get("f") == b"fenced by the same session"
        assert errno_of(lock, rival, TRY) == errno.EAGAIN
        patient.kill()
        lock(rival, fcntl.LOCK_EX)


@pytest.mark.full
def test_the_successor_renews_the_locks_and_knows_which_are_lost(
    mount, flash_cluster, volume, tmp_path
):
    with (
        Mount(flash_cluster, volume.name, tmp_path / "other") as other,
        (mount.path / "f").open("w+b", 0) as held,
        (other / "f").open("r+b", 0) as rival,
    ):
        fcntl.flock(held, TRY)
        mount.replace("--lock-lease=60s")  # The running session keeps its own.
        with pytest.raises(DeadlineExceeded):  # This takes twice the lease.
            wait_for("the lock", lambda: errno_of(fcntl.flock, rival, TRY) != errno.EAGAIN, 6)
        mount.process.send_signal(signal.SIGSTOP)
        fcntl.flock(rival, fcntl.LOCK_EX)
        mount.process.send_signal(signal.SIGCONT)
        assert errno_of(fcntl.flock, held, TRY) == errno.EIO
        mount.replace()
        held.write(b"without the lock")
        assert errno_of(os.fsync, held) == errno.EIO
    assert volume.get("f") == b""


def test_random_calls_and_git_notice_no_handover(mount, tmp_path):
    seed, done = draw_seed(), Event()
    print(f"replay with HOLDFAST_SEED={seed}")

    def call_at_random(number):
        rng, sides = random.Random(seed + number), []
        for parent in (tmp_path, mount.path):
            (root := parent / f"calls-{number}").mkdir()
            sides.append(Side(root))
        try:
            while not done.is_set():
                call = draw(rng)
                is_equal = outcome(sides[0], *call) == outcome(sides[1], *call)
                assert is_equal, [each for each in call if not isinstance(each, bytes)]
        finally:
            for side in sides:
                for slot in range(SLOTS):
                    side.close(slot)
        assert content(sides[0].root) == content(sides[1].root)

    def commit():
        def git(*arguments):
            command = ["git", "-C", mount.path / "repository", *arguments]
            return subprocess.check_output(command, env=os.environ | GIT, timeout=WAIT_S)

        (mount.path / "repository").mkdir(), git("init", "--quiet")
        count = 0
        while not (count and done.is_set()):
            (mount.path / f"repository/file-{count % 5}").write_text(str(count := count + 1))
            git("add", "."), git("commit", "--quiet", "--message=next")
        git("fsck", "--strict")
        assert int(git("rev-list", "--count", "HEAD")) == count

    with ThreadPoolExecutor() as threads:
        running = [threads.submit(commit), *(threads.submit(call_at_random, it) for it in (0, 1))]
        try:
            for _ in range(rounds(3, 30)):
                mount.replace()
        finally:
            done.set()
        for each in running:
            each.result()


def test_a_mount_goes_on_when_its_successor_is_refused_or_dies(
    flash_cluster, client, volume, volume_name, tmp_path
):
    volume.put("d/f", b"bytes")
    point, stranger = tmp_path / "m", client.volume(volume_name(), create=True)
    mount = Mount(flash_cluster, volume.name, point)
    with mount, (point / "d/f").open("r+b", 0) as file:
        for source, options, reason in [
            (stranger.name, [], "another volume"),
            (f"{volume.name}/d", [], "another directory"),
            (volume.name, ["--read-only"], "read-only"),
            (volume.name, ["--write-back"], "--write-back must stay"),
        ]:
            arguments = ["mount", f"holdfast://{source}", point, "-f", "--replace", *options]
            assert reason in run_command(environment(flash_cluster), *arguments, status=1)

        file.write(b"BY")
        with socket.socket(socket.AF_UNIX) as peer, probing(point):
            peer.connect(address_of(mount_points.find(point).device, None))
            terms = handover_pb2.Terms(format=1, volume=f"{volume.global_id} {volume.name}")
            Channel(peer).send(terms.SerializeToString())
            assert handover_pb2.Offer.FromString(Channel(peer).receive()).state.files
        assert read_uncached(file.fileno(), 9, 0) == b"BYtes"
        mount.replace()
        assert read_uncached(file.fileno(), 9, 0) == b"BYtes"


def test_unlinked_files_stay_in_memory_if_the_disk_refuses_them(flash_cluster, volume, tmp_path):
    mount, data = Mount(flash_cluster, volume.name, tmp_path / "m"), os.urandom(3 << 20)
    with mount as point, tempfile.TemporaryFile(dir=point, buffering=0) as file:
        file.write(data)
        limits = resource.prlimit(mount.process.pid, resource.RLIMIT_FSIZE)
        resource.prlimit(mount.process.pid, resource.RLIMIT_FSIZE, (1 << 20, limits[1]))
        assert mount.start("--replace").wait(WAIT_S) == 1
        assert "$TMPDIR" in mount.log()
        assert read_uncached(file.fileno(), 4 << 20, 0) == data
        resource.prlimit(mount.process.pid, resource.RLIMIT_FSIZE, limits)
        mount.replace()
        assert read_uncached(file.fileno(), 4 << 20, 0) == data


def test_a_background_successor_outlasts_its_terminal(flash_cluster, volume, tmp_path):
    mount, log = Mount(flash_cluster, volume.name, tmp_path / "m"), tmp_path / "background.log"
    with mount as point, (point / "f").open("wb", 0) as file:
        command = [sys.executable, "-m", "holdfast", "mount", f"holdfast://{volume.name}", point]
        readable, writable = os.pipe()
        os.close(readable)
        outputs = {"stdout": writable, "stderr": writable, "env": environment(flash_cluster)}
        subprocess.run([*command, "--replace", "--log", log], timeout=WAIT_S, check=True, **outputs)
        os.close(writable)
        assert mount.process.wait(WAIT_S) == 0
        file.write(b"served")
    assert volume.get("f") == b"served"


def test_a_successor_keeps_no_inherited_file_of_its_own_mount(flash_cluster, volume, tmp_path):
    command = [sys.executable, "-m", "holdfast", "mount", f"holdfast://{volume.name}"]
    with Mount(flash_cluster, volume.name, tmp_path / "m") as point:
        command += [point, "--replace", "--log", tmp_path / "background.log"]
        run = partial(subprocess.run, command, env=environment(flash_cluster), timeout=WAIT_S)
        with (point / "f").open("wb") as file:
            assert b"redirect it" in run(stdout=file, stderr=subprocess.PIPE).stderr
            assert run(pass_fds=[file.fileno()]).returncode == 0
        mount_points.unmount(point, wait_s=1)
        assert not point.is_mount()


def test_the_successor_serves_the_metrics_and_unmounts_at_a_signal(flash_cluster, volume, tmp_path):
    mount = Mount(flash_cluster, volume.name, tmp_path / "m", "--metrics-listen=127.0.0.1:0")
    with mount as point:
        address = json.loads(mount.log().splitlines()[0])["listen"]
        mount.replace(f"--metrics-listen={address}")
        (point / "f").touch()

        def is_counted():  # The mount counts a request after it has responded.
            with urllib.request.urlopen(f"http://{address}/metrics", timeout=WAIT_S) as scrape:
                return 'gateway="mount",operation="create"' in scrape.read().decode()

        wait_for("the count", is_counted, WAIT_S)
        mount.process.terminate()
        assert mount.process.wait(WAIT_S) == 0
        assert not point.is_mount()


def test_replace_mounts_where_no_process_serves(flash_cluster, volume, tmp_path):
    volume.put("f", b"bytes")
    mount = Mount(flash_cluster, volume.name, tmp_path / "m", "--replace")
    with mount as point:
        mount.process.kill(), mount.process.wait(WAIT_S)
        mount.process = mount.start()
        wait_for("the new mount", lambda: mount.log().count('"mounted"') == 2, WAIT_S)
        assert (point / "f").read_bytes() == b"bytes"
