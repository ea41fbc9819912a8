"""A program with a cluster object: forks, signals, its end."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import textwrap
import time
from collections.abc import Iterator

import pytest

import holdfast
from tests.support.patience import PATIENT
from tests.support.rounds import rounds

PRELUDE = """
import os, sys, time, threading
import holdfast

address, tenant, key = sys.argv[1:4]
def connect(**options):
    options.setdefault("timeouts", holdfast.Timeouts(get_s=30, put_s=30, metadata_s=30))
    return holdfast.connect(address, tenant=tenant, key=key, **options)
def wait_child(child):
    _, status = os.waitpid(child, 0)
    assert os.waitstatus_to_exitcode(status) == 0, status
"""


def command(local: holdfast.LocalCluster, program: str) -> list[str]:
    text = PRELUDE + textwrap.dedent(program)
    return [sys.executable, "-c", text, local.address, local.tenant, local.key]


def run(local: holdfast.LocalCluster, program: str) -> str:
    done = subprocess.run(
        command(local, program), capture_output=True, text=True, timeout=200, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_import_and_connect_start_nothing(local: holdfast.LocalCluster) -> None:
    run(
        local,
        """
        def held():
            return len(os.listdir("/proc/self/task")), len(os.listdir("/proc/self/fd"))
        before = held()
        cluster = connect()
        assert threading.active_count() == 1
        assert held() == before
        """,
    )


@pytest.mark.full
def test_closed_cluster_objects_leave_no_connection(local: holdfast.LocalCluster) -> None:
    """Opening a space cancels the map's stream, often while nobody reads it."""
    run(
        local,
        """
        from pathlib import Path
        from holdfast.local_cluster.waiting import wait_for
        def sockets():
            return sum(it.is_socket() for it in Path("/proc/self/fd").iterdir())
        before = sockets()
        for _ in range(20):
            with connect() as cluster:
                cluster.space("leaves-nothing", block_bytes=64, create=True)
        wait_for("the end of every connection", lambda: sockets() == before, 20)
        """,
    )


def test_a_used_object_raises_in_a_child_and_the_parent_goes_on(
    local: holdfast.LocalCluster,
) -> None:
    run(
        local,
        """
        cluster = connect()
        space = cluster.space("forks", block_bytes=64, create=True)
        region = space.allocate(64)
        assert space.put([b"key"], region.blocks()).kept == 1
        pending = space.futures.match([b"key"])
        child = os.fork()
        if child == 0:
            for call in (lambda: space.match([b"key"]), lambda: cluster.space("forks"),
                         lambda: space.futures.match([b"key"]), pending.done, pending.result,
                         pending.cancel, lambda: pending.add_done_callback(print)):
                try:
                    call()
                except holdfast.ForkedError as error:
                    assert str(os.getpid()) in str(error)
                else:
                    os._exit(2)
            cluster.close()
            region.close()
            os._exit(0)
        wait_child(child)
        assert space.match([b"key"]) == 1
        assert pending.result() == 1
        """,
    )


def test_an_unused_object_works_in_a_child(local: holdfast.LocalCluster) -> None:
    run(
        local,
        """
        cluster = connect()
        child = os.fork()
        if child == 0:
            space = cluster.space("forks", block_bytes=64, create=True)
            region = space.allocate(64)
            assert space.put([b"child"], region.blocks()).kept == 1
            sys.exit(0)
        wait_child(child)
        assert cluster.space("forks").match([b"child"]) == 1
        """,
    )


def test_a_child_connects_anew_although_the_parent_is_connected(
    local: holdfast.LocalCluster,
) -> None:
    run(
        local,
        """
        cluster = connect()
        parents = cluster.space("forks", block_bytes=64, create=True)
        ended = threading.Event()
        def ask():
            while not ended.is_set():
                cluster.spaces()
        asking = threading.Thread(target=ask, daemon=True)
        asking.start()
        for turn in range(10):
            parents.match([b"key"])
            child = os.fork()
            if child == 0:
                with connect() as mine:
                    space = mine.space("forks", block_bytes=64, create=True)
                    region = space.allocate(64)
                    assert space.put([b"anew"], region.blocks()).kept == 1
                os._exit(0)
            wait_child(child)
            assert parents.match([b"anew"]) == 1
        ended.set()
        asking.join()
        """,
    )


@pytest.mark.full
def test_a_child_starts_many_threads_although_the_parents_were_waiting(
    local: holdfast.LocalCluster,
) -> None:
    """The child's threads reuse the stacks of the parent's, so no lock may still refer to those."""
    run(
        local,
        """
        import signal
        def use(count):
            spaces = [connect().space("forks", block_bytes=64, create=True) for _ in range(count)]
            for space in spaces:
                assert space.futures.match([b"absent"]).result() == 0
            return spaces
        parents = []
        for _ in range(8):
            parents += use(2)
            child = os.fork()
            if child == 0:
                signal.alarm(120)
                use(24)
                os._exit(0)
            wait_child(child)
        """,
    )


@pytest.mark.variations
@pytest.mark.parametrize(
    "left_open",
    [
        "pass",
        "pending = [space.futures.match([b'key']) for _ in range(10)]",
        "space.futures.match([b'key']).add_done_callback(print)",
        "threading.Thread(target=lambda: space.match([b'key']), daemon=True).start()",
    ],
)
def test_an_interpreter_ends_without_a_close(local: holdfast.LocalCluster, left_open: str) -> None:
    start = time.monotonic()
    run(
        local,
        f"""
        cluster = connect()
        space = cluster.space("exits", block_bytes=64, create=True)
        space.match([b"key"])
        {left_open}
        """,
    )
    assert time.monotonic() - start < 30


@pytest.mark.full
@pytest.mark.parametrize("memory", ["allocate(size)", "register(Mapped(-1, size))"])
def test_an_interpreter_ends_while_daemon_threads_let_their_memory_go(
    local: holdfast.LocalCluster, memory: str
) -> None:
    """Unmapping lets go of the interpreter, and one that ends takes no thread back."""
    program = f"""
        from mmap import mmap as Mapped

        size, blocks = 16 << 20, 16
        cluster = connect(transport="tcp")
        space = cluster.space("unmaps", block_bytes=size // blocks, create=True)
        keys = [bytes([number]) for number in range(blocks)]
        started = threading.Barrier(7)
        def loop():
            segments = space.{memory}.blocks()
            space.put(keys, segments)
            started.wait()
            try:
                while True:
                    space.get(keys, segments)
            except holdfast.Closed:
                return
        for _ in range(6):
            threading.Thread(target=loop, daemon=True).start()
        started.wait()
        """
    for _ in range(rounds(2, 5)):
        done = subprocess.run(
            command(local, program), capture_output=True, timeout=200, check=False
        )
        assert (done.returncode, done.stderr) == (0, b"")


DROPS = """
import gc
from holdfast.local_cluster.waiting import wait_for

def held():
    return len(os.listdir("/proc/self/task")), len(os.listdir("/proc/self/fd"))

def is_no_more_than(before):
    return all(mine <= first for mine, first in zip(held(), before))

def used():
    cluster = connect()
    space = cluster.space("drops", block_bytes=64, create=True)
    space.match([b"key"])
    space.futures.match([b"key"]).result()
    return cluster, space

with connect() as warm:
    warm.spaces()
"""


@pytest.mark.full
def test_an_object_that_is_dropped_is_closed(local: holdfast.LocalCluster) -> None:
    run(
        local,
        DROPS
        + textwrap.dedent(
            """
            def watches():
                return sum(thread.name == "holdfast-map" for thread in threading.enumerate())
            for _ in range(3):
                used()
            wait_for("the end of the first ones", lambda: watches() == 0, 120)
            before = held()
            for number in range(10):
                pair = used()
                if number % 2:
                    cycle = [pair]
                    cycle.append(cycle)
                    del cycle
                del pair
            gc.collect()
            wait_for("their end", lambda: watches() == 0 and is_no_more_than(before), 120)
            """
        ),
    )


def test_a_space_keeps_its_dropped_cluster_object_open(local: holdfast.LocalCluster) -> None:
    run(
        local,
        DROPS
        + textwrap.dedent(
            """
            space = used()[1]
            gc.collect()
            for _ in range(3):
                assert space.match([b"key"]) == 0
            """
        ),
    )


def test_an_interpreter_ends_right_after_objects_were_dropped(
    local: holdfast.LocalCluster,
) -> None:
    start = time.monotonic()
    run(
        local,
        DROPS
        + textwrap.dedent(
            """
            kept = used()
            for _ in range(5):
                used()
            """
        ),
    )
    assert time.monotonic() - start < 30


@pytest.mark.full
def test_a_child_drops_what_its_parent_uses(local: holdfast.LocalCluster) -> None:
    run(
        local,
        DROPS
        + textwrap.dedent(
            """
            pair = used()
            child = os.fork()
            if child == 0:
                del pair
                gc.collect()
                sys.exit(0)
            wait_child(child)
            assert pair[1].match([b"key"]) == 0
            """
        ),
    )


@pytest.fixture(scope="module")
def own(daemons) -> Iterator[holdfast.LocalCluster]:
    """A cluster whose data node tests may pause."""
    layout = holdfast.LocalLayout(arena_mib=64, down_after_ms=120_000)
    with holdfast.LocalCluster(layout) as running:
        yield running


@pytest.mark.full
def test_an_interpreter_ends_while_a_node_hangs(own: holdfast.LocalCluster) -> None:
    program = """
        cluster = connect(timeouts=holdfast.Timeouts(close_s=2))
        space = cluster.space("exits", block_bytes=64, create=True)
        space.match([b"key"])
        print("ready", flush=True)
        sys.stdin.readline()
        pending = space.futures.match([b"key"], deadline=60)
        """
    with subprocess.Popen(
        command(own, program), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        own.data_nodes[0].pause()
        try:
            process.stdin.write("go\n")
            process.stdin.flush()
            assert process.wait(45) == 0
        finally:
            own.data_nodes[0].resume()


def test_a_region_in_use_stays_with_its_calls_and_with_its_process(
    own: holdfast.LocalCluster,
) -> None:
    with own.connect(timeouts=PATIENT) as cluster:
        space = cluster.space("regions", block_bytes=64, create=True)
        space.match([b"key"])
        region = space.allocate(64)
        blocks = region.blocks()
        own.data_nodes[0].pause()
        try:
            pending = space.futures.get([b"key"], blocks, deadline=60)
            child = os.fork()
            if child == 0:
                start = time.monotonic()
                try:
                    region.close(30)
                except holdfast.ForkedError:
                    os._exit(0 if time.monotonic() - start < 20 else 3)
                finally:
                    os._exit(2)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
            with pytest.raises(holdfast.DeadlineExceeded, match="close it again"):
                region.close(0.05)
            assert not region.closed
            with pytest.raises(holdfast.Closed):
                space.get([b"key"], blocks)
            pending.cancel()
            region.close()
            assert region.closed
        finally:
            own.data_nodes[0].resume()


def test_ctrl_c_ends_a_wait(own: holdfast.LocalCluster) -> None:
    program = """
        cluster = connect()
        space = cluster.space("signals", block_bytes=64, create=True)
        space.match([b"key"])
        print("ready", flush=True)
        sys.stdin.readline()
        try:
            print("waiting", flush=True)
            space.match([b"key"], deadline=60)
        except KeyboardInterrupt:
            print("interrupted", flush=True)
        """
    with subprocess.Popen(
        command(own, program), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        own.data_nodes[0].pause()
        try:
            process.stdin.write("go\n")
            process.stdin.flush()
            assert process.stdout.readline() == "waiting\n"
            start = time.monotonic()
            process.send_signal(signal.SIGINT)
            assert process.stdout.readline() == "interrupted\n"
            assert time.monotonic() - start < 30
            process.wait(120)
        finally:
            own.data_nodes[0].resume()
