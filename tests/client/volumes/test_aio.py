"""`volume.aio` on the caller's loop, and calls that wait for changes."""

import asyncio
import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.metadata.client import MetadataClient
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
PATIENCE_S = 60


@pytest.fixture
def requests(monkeypatch):
    """The batches of file operations that clients send."""
    sent, call = [], MetadataClient.call

    def noting(self, method, request, *arguments):
        if method.path.endswith(("Namespace/Read", "Namespace/Write")):
            sent.append(request)
        return call(self, method, request, *arguments)

    monkeypatch.setattr(MetadataClient, "call", noting)
    return sent


@contextmanager
def paused(daemons):
    try:
        for daemon in daemons:
            daemon.pause()
        yield
    finally:
        for daemon in daemons:
            daemon.resume()


async def until_waiting(requests):
    await asyncio.to_thread(wait_for, "a wait", lambda: any_waits(requests), PATIENCE_S)


def any_waits(requests):
    return any(getattr(request, "wait_ms", 0) for request in requests)


@pytest.mark.full
def test_thousands_of_calls_share_batches_and_start_no_threads(volume, requests, monkeypatch):
    files = {f"{n}": random.Random(n).randbytes(5000 if n % 20 == 0 else 50) for n in range(2000)}
    files["large"] = random.Random(0).randbytes(5 << 20)
    started, start = set(), threading.Thread.start
    monkeypatch.setattr(threading.Thread, "start", lambda it: (started.add(it.name), start(it)))

    async def main():
        await asyncio.gather(*(volume.aio.put(path, data) for path, data in files.items()))
        return await asyncio.gather(*map(volume.aio.get, files))

    assert asyncio.run(main()) == list(files.values())
    assert started <= {"holdfast-leases"}
    assert len(requests) < 400


def test_many_commands_at_once_are_each_applied(volume):
    async def main():
        await asyncio.gather(*(volume.aio.snapshot(f"s{n}") for n in range(70)))

    asyncio.run(main())
    assert len(volume.snapshots()) == 70


def test_a_stopped_loop_holds_up_neither_threads_nor_other_loops(volume):
    async def start():
        return [asyncio.create_task(volume.aio.put(f"{n}", b"loop")) for n in range(10)]

    async def finish(tasks):
        volume.put("blocking", b"on the loop's own thread")
        await asyncio.gather(*tasks)

    with asyncio.Runner() as runner, ThreadPoolExecutor(1) as pool:
        tasks = runner.run(start())
        pool.submit(asyncio.run, volume.aio.put("other", b"loop")).result(PATIENCE_S)
        assert not all(task.done() for task in tasks)
        runner.run(finish(tasks))
    assert volume.info().files == 12


@pytest.mark.parametrize("kind", ["members", "data_nodes"])
def test_a_call_gives_way_while_it_waits_and_ends_before_its_cancellation(
    flash_cluster, volume, kind
):
    data = random.Random(1).randbytes(1 << 20)
    volume.put("file", data)
    memory = bytearray(len(data))

    async def main():
        with paused(getattr(flash_cluster, kind)):
            reading = asyncio.create_task(volume.aio.read_into("file", memory))
            for _ in range(2):
                assert not (await asyncio.wait([reading], timeout=0.1))[0]
                reading.cancel()
        with pytest.raises(asyncio.CancelledError):
            await reading
        assert memory == data
        memory.clear()  # It fails while a buffer is exported.

    asyncio.run(main())


def test_a_file_object_that_blocks_leaves_the_loop_running(volume):
    async def main():
        reading, writing = os.pipe()
        with os.fdopen(reading, "rb") as source:
            putting = asyncio.create_task(volume.aio.put("piped", source))
            await volume.aio.put("meanwhile", b"")
            os.write(writing, b"late")
            os.close(writing)
            await putting

    asyncio.run(main())
    assert volume.get("piped") == b"late"


def test_an_idle_follower_waits_in_one_call_and_is_woken_by_a_change(volume, requests):
    volume.changes_page()
    requests.clear()
    assert volume.changes_page(wait_s=0.5).changes == []
    assert len(requests) <= 2 and any_waits(requests)
    requests.clear()

    async def main():
        changes = volume.aio.changes(follow=True)
        first = asyncio.ensure_future(anext(changes))
        await until_waiting(requests)
        await volume.aio.put("new", b"")
        assert (await first).path == "new"
        requests.clear()
        second = asyncio.ensure_future(anext(changes))
        await until_waiting(requests)
        second.cancel()
        await asyncio.wait([second], timeout=PATIENCE_S)
        assert second.cancelled()

    asyncio.run(main())


def test_closing_the_cluster_ends_a_follower(flash_cluster, volume, requests):
    with ThreadPoolExecutor(1) as pool:
        with flash_cluster.connect(timeouts=PATIENT) as cluster:
            following = pool.submit(list, cluster.volume(volume.name).changes(follow=True))
            wait_for("a wait", lambda: any_waits(requests), PATIENCE_S)
        assert isinstance(following.exception(PATIENCE_S), holdfast.Closed)


@pytest.mark.parametrize("wait_s", [-1, 3601, float("nan"), "1", None])
def test_a_wait_that_is_no_duration_is_refused(in_process, wait_s):
    with pytest.raises(holdfast.InvalidArgument, match="wait_s"):
        in_process.volume("v", create=True).changes_page(wait_s=wait_s)


def test_a_member_that_cannot_wait_is_polled(in_process):
    volume = in_process.volume("v", create=True)
    assert volume.changes_page(wait_s=0.15).changes == []
    volume.put("a", b"")
    assert [change.path for change in volume.changes_page(wait_s=60).changes] == ["a"]
