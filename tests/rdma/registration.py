"""Callers' memory is pinned once, and nobody else waits for that."""

from __future__ import annotations

import contextlib
import mmap
import os
import resource
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event, current_thread

import numpy as np
import pytest

from holdfast._memory.region import Region
from holdfast._rdma.device import Device
from holdfast._session import Transport
from holdfast.engines.lmcache import HoldfastPlugin
from holdfast.errors import DeadlineExceeded
from ops.soft_roce.cluster import RigCluster
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import BLOCK_BYTES, COUNT, LIMIT_S, contents, keys, over_rdma
from tests.support.engines import lmcache_caller as lmcache

LARGE_BYTES = 256 << 20
NOBODY = 65_534
WRITTEN = "holdfast_datanode_rdma_bytes_written_total"


def status_bytes(field: str) -> int:
    return int(Path("/proc/self/status").read_text().partition(f"{field}:")[2].split()[0]) << 10


def pinned_bytes() -> int:
    """What devices hold of this process, or are taking hold of."""
    return status_bytes("VmPin")


def scenario_rdma_registration(cluster: RigCluster) -> None:
    """A memory file is pinned before its first call, once, until it is closed; not at all where all
    nodes share this host's memory."""
    nbytes = COUNT * BLOCK_BYTES
    expected: dict[Transport, int] = {"rdma": 1, "auto": 0}
    for transport, times in expected.items():
        with cluster.connect(transport, lanes=1) as connected:
            space = connected.space("rdma-registration", block_bytes=BLOCK_BYTES, create=True)
            before = pinned_bytes()
            with space.allocate(nbytes) as region:
                assert (pinned_bytes() - before) // nbytes == times
                assert space.put(keys(transport, COUNT), region.blocks()).stored == COUNT
                assert (pinned_bytes() - before) // nbytes == times
            assert pinned_bytes() - before < nbytes


def scenario_rdma_calls_beside_a_registration(cluster: RigCluster) -> None:
    """A whole get by RDMA fits between the first page that the kernel pins and the last."""
    with over_rdma(cluster) as connected, ThreadPoolExecutor(1) as thread:
        space = connected.space("rdma-beside", block_bytes=4096, create=True)
        small, names = space.register(bytearray(4096)), keys("beside", 1)
        assert space.put(names, small.blocks()).all_kept

        def has_read_meanwhile() -> bool:
            pinned, present = pinned_bytes(), status_bytes("RssShmem")
            large = thread.submit(space.register, mmap.mmap(-1, LARGE_BYTES))
            has_begun = False
            while not has_begun and not large.done():
                has_begun = pinned_bytes() - pinned >= LARGE_BYTES
                assert space.get(names, small.blocks()).all_hit
            is_under_way = status_bytes("RssShmem") - present < 0.9 * LARGE_BYTES
            large.result().close()
            return has_begun and is_under_way

        wait_for("a get during a registration", has_read_meanwhile, LIMIT_S)


def scenario_rdma_regions_left_open(cluster: RigCluster) -> None:
    """They are unpinned when dropped or their cluster object is closed, never by a child."""
    nbytes, before = COUNT * BLOCK_BYTES, pinned_bytes()
    with over_rdma(cluster) as connected:
        space = connected.space("rdma-left-open", block_bytes=BLOCK_BYTES, create=True)
        regions = [space.allocate(nbytes), space.register(bytes(nbytes))]
        if (child := os.fork()) == 0:
            regions.clear()
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        assert (pinned_bytes() - before) // nbytes == 2
        del regions[0]
        wait_for("the end of one", lambda: (pinned_bytes() - before) // nbytes == 1, LIMIT_S)
        assert space.put(keys("left-open", COUNT), regions[0].blocks()).all_kept
    assert pinned_bytes() - before < nbytes
    regions[0].close()


def scenario_rdma_dropped_while_pinning(cluster: RigCluster) -> None:
    """It is let go without a further call, and not by the thread that takes answers."""
    with over_rdma(cluster) as connected:
        space = connected.space("rdma-dropped", block_bytes=4096, create=True)
        small = space.register(bytearray(4096))
        assert space.put(keys("dropped", 1), small.blocks()).all_kept
        memory, freed_by = mmap.mmap(-1, LARGE_BYTES // 4), list[str]()
        weakref.finalize(memory, lambda: freed_by.append(current_thread().name))
        space.preregister(Region.of_buffer(memory, 4096, LIMIT_S), wait=False)
        del memory
        assert wait_for("the end of the memory", lambda: freed_by, LIMIT_S) != ["holdfast-rdma"]


def scenario_rdma_memory_limit(cluster: RigCluster) -> None:
    """Memory beyond `ulimit -l` is served over the stream, and the caller is told what to do."""
    with over_rdma(cluster) as connected:
        space = connected.space("rdma-limit", block_bytes=BLOCK_BYTES, create=True)
        stored, names = contents(18, COUNT, BLOCK_BYTES), keys("limit", COUNT)
        assert space.put(names, space.register(stored).blocks()).all_kept
        with locking_at_most(pinned_bytes() + BLOCK_BYTES):
            region = space.register(read := np.zeros_like(stored))
        assert space.get(names, region.blocks()).all_hit
        assert np.array_equal(stored, read)
        assert all("ulimit -l" in it for it in connected.node_errors().values())
        assert connected.stats()["rdma_failures"] == 1


@contextlib.contextmanager
def locking_at_most(nbytes: int) -> Iterator[None]:
    before, user = resource.getrlimit(resource.RLIMIT_MEMLOCK), os.geteuid()
    resource.setrlimit(resource.RLIMIT_MEMLOCK, (min(nbytes, before[1] % 2**63), before[1]))
    os.seteuid(user or NOBODY)  # The limit does not hold for root.
    try:
        yield
    finally:
        os.seteuid(user)
        resource.setrlimit(resource.RLIMIT_MEMLOCK, before)


def scenario_rdma_sleep_while_pinning(cluster: RigCluster) -> None:
    """It waits for the allocation under way, longer than for calls, and no other is begun."""
    memory = np.zeros((4, COUNT * BLOCK_BYTES), np.uint8)
    begun: list[int] = []
    go_on, register = Event(), Device.register_gpu_memory

    def slowly(device: Device, address: int, nbytes: int, *, readonly: bool) -> object:
        begun.append(address)
        go_on.wait(LIMIT_S)
        return register(device, address, nbytes, readonly=readonly)

    with (
        cluster.connect("rdma") as connected,
        ThreadPoolExecutor(1) as thread,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setattr(Device, "register_gpu_memory", slowly)
        space = connected.space("rdma-pinning", block_bytes=BLOCK_BYTES, create=True)
        before = pinned_bytes()
        pages = [Region.on_device(it.ctypes.data, it.nbytes, it, 0.001) for it in memory]
        regions = [space.preregister(it, wait=False) for it in pages]
        sleep = thread.submit(Region.close_all, regions)
        try:
            wait_for("the end of the others", lambda: regions[-1].closed or sleep.done(), LIMIT_S)
            with pytest.raises(DeadlineExceeded, match="pinning"):
                regions[0].close(deadline=0.2)
        finally:
            go_on.set()
        sleep.result()
        assert len(begun) == 1
        assert pinned_bytes() - before < memory[0].nbytes


def scenario_rdma_lmcache(cluster: RigCluster) -> None:
    """Cards write objects wherever they lie in LMCache's pool; other memory takes the stream."""
    size, names = lmcache.SIZE, lmcache.keys("rdma", COUNT)
    memory, before = bytearray(COUNT * BLOCK_BYTES), pinned_bytes()
    views = lmcache.overlays(memory, range(len(memory) - size, 0, -BLOCK_BYTES), size)
    outside = lmcache.slices(bytearray(COUNT * size), COUNT, size)
    with cluster.access.engine_settings() as settings:
        pool = lmcache.pool_of(memory, 0, len(memory))
        model = {"kv_dtype": "bfloat16", "model_revision": "1", "weights_vary": False}
        with contextlib.closing(HoldfastPlugin(pool, **settings, **model)) as plugin:
            caller = lmcache.Caller(plugin)
            memory[:] = lmcache.contents(1, len(memory))
            stored = b"".join(views)
            wait_for("a save", lambda: caller.save(names, views)[0], LIMIT_S)

            def written_into(places: list[memoryview]) -> float | None:
                memory[:] = bytes(len(memory))
                written = cluster.figure(WRITTEN)
                if not all(caller.load(names, places)):
                    return None
                assert b"".join(places) == stored
                return cluster.figure(WRITTEN) - written

            wait_for("a load by RDMA", lambda: written_into(views) == len(stored), LIMIT_S)
            assert written_into(outside) == 0
            assert (pinned_bytes() - before) // len(memory) == 1
    assert pinned_bytes() - before < len(memory)
