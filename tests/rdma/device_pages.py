"""Cards move a GPU's pages in place. Those of this one lie in host memory, which the native client
is forbidden to touch as it is a real one's."""

from __future__ import annotations

import contextlib
import ctypes
import mmap
from collections.abc import Iterator

from holdfast.engines._core.connection import Connection
from holdfast.engines.vllm.worker.worker_side import WorkerSide
from ops.soft_roce.cluster import RigCluster
from ops.soft_roce.waiting import wait_for
from tests.engines.vllm.gpu.device_rig import Rig
from tests.rdma.registration import pinned_bytes

COUNT = 8
LIMIT_S = 120


@contextlib.contextmanager
def worker(cluster: RigCluster, load_s: int = LIMIT_S, **more: str) -> Iterator[Rig]:
    with cluster.access.engine_settings() as settings:
        settings["load_deadline_ms"] = load_s * 1000
        with contextlib.closing(Rig(settings, gpu_direct=True, **more)) as rig:
            yield rig


def scenario_rdma_device_pages(cluster: RigCluster) -> None:
    """Nothing is staged, but for what does not match its checksum on the device."""
    with worker(cluster) as rig:
        await_queue_pairs(rig)
        rig.stored(range(COUNT))
        wanted = rig.blocks(range(COUNT), list(range(50, 50 + COUNT)))
        rig.device.work()
        load = rig.memory.load(rig.handle, wanted)
        cancelled = rig.blocks(range(COUNT))
        rig.memory.load(rig.handle, cancelled).cancel()
        assert rig.empty(wanted), "pages were written while the engine used them"
        rig.device.end_work()
        assert load.outcome().good.all()
        assert all(rig.right(wanted))
        assert not rig.device.copied, rig.counters.totals()

        rig.device.before_checksums = lambda: rig.kv.fill(0)
        # One piece, so that no block is cleared after it was staged.
        damaged = wanted.part(0, 4)
        assert rig.memory.load(rig.handle, damaged).outcome().good.all()
        assert all(rig.right(damaged))
        assert sum(map(len, rig.device.copied)) == len(damaged.ids)
        assert rig.counters.total("load_blocks_direct") == COUNT
        assert rig.empty(cancelled)
        assert rig.memory.load(rig.handle, rig.blocks(range(6, 10))).outcome().prefix == 2


def scenario_rdma_device_registered_ahead(cluster: RigCluster) -> None:
    """An engine's memory is registered when its space opens, without a move."""
    with (
        worker(cluster) as rig,
        contextlib.closing(Connection(rig.settings, rig.counters)) as connection,
    ):
        before = pinned_bytes()
        WorkerSide(connection, rig.memory, [])
        connection.open("ahead", rig.handle.fingerprint, rig.block_bytes)
        wait_for("pinned pages", lambda: pinned_bytes() > before + rig.kv.nbytes, LIMIT_S)


def scenario_rdma_device_sleep(cluster: RigCluster) -> None:
    """Cards let go of the pages, and later reach the new ones at the same addresses; no load
    fails in between."""
    with worker(cluster) as rig:
        await_queue_pairs(rig)
        blocks = rig.stored(range(COUNT))
        awake_bytes = pinned_bytes()
        rig.memory.unregister()
        assert pinned_bytes() <= awake_bytes - rig.kv.nbytes
        first = ctypes.c_void_p((rig.kv.ctypes.data // mmap.PAGESIZE + 1) * mmap.PAGESIZE)
        inner = ctypes.c_size_t(rig.kv.nbytes - 2 * mmap.PAGESIZE)
        assert ctypes.CDLL(None).madvise(first, inner, mmap.MADV_DONTNEED) == 0
        rig.memory.restore()
        assert rig.memory.load(rig.handle, blocks).outcome().good.all()
        assert all(rig.right(blocks))
        await_queue_pairs(rig)
        rig.kv[:] = 0
        assert rig.memory.load(rig.handle, blocks).outcome().good.all()
        assert all(rig.right(blocks))
        assert not rig.device.copied, rig.counters.totals()


def scenario_rdma_device_node_stopped(cluster: RigCluster) -> None:
    """What other nodes have written by the deadline counts."""
    with worker(cluster, load_s=8, redundancy="single") as rig:
        await_queue_pairs(rig)
        blocks = rig.stored(range(4 * COUNT))
        cluster.data_nodes[0].pause()
        try:
            good = rig.memory.load(rig.handle, blocks).outcome().good
        finally:
            cluster.data_nodes[0].resume()
        assert good.any() and not good.all()
        assert rig.right(blocks) == good.tolist()


def await_queue_pairs(rig: Rig) -> None:
    """An engine gives a connection one second, which a guest may not manage at first."""
    blocks = rig.blocks(range(1000, 1032))

    def all_move_in_place() -> bool:
        rig.device.copied.clear()
        return (
            bool(rig.memory.save(rig.handle, blocks).outcome().good.all()) and not rig.device.copied
        )

    wait_for("a queue pair to each node", all_move_in_place, LIMIT_S)
