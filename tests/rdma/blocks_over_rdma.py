"""Blocks that network cards move between callers' memory and data nodes."""

from __future__ import annotations

import contextlib
import mmap
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import numpy.typing as npt

import holdfast
from holdfast import Status
from ops.soft_roce.cluster import ClusterAccess, RigCluster
from ops.soft_roce.waiting import wait_for

BLOCK_BYTES = 1 << 20
COUNT = 8
LIMIT_S = 120.0
MAP_HUGETLB = 0x40000
FREE_HUGE_PAGES = Path("/sys/kernel/mm/hugepages/hugepages-2048kB/free_hugepages")

Bytes = npt.NDArray[np.uint8]


def contents(seed: int, count: int, block_bytes: int) -> Bytes:
    """uint8[count, block_bytes], other bytes for each seed."""
    return np.random.default_rng(seed).integers(0, 256, (count, block_bytes), np.uint8)


def keys(name: str, count: int) -> list[bytes]:
    return [f"{name} {number}".encode() for number in range(count)]


@contextlib.contextmanager
def over_rdma(access: RigCluster | ClusterAccess) -> Iterator[holdfast.Cluster]:
    """A cluster object that reaches nodes by RDMA alone, and must have done so in the end."""
    with access.connect("rdma", lanes=1) as connected:
        yield connected
        assert connected.stats()["rdma_requests"] > 0, connected.node_errors()


def store_and_read(cluster: holdfast.Cluster, name: str, block_bytes: int, count: int) -> None:
    space = cluster.space(name, block_bytes=block_bytes, create=True)
    stored = contents(1, count, block_bytes)
    read = np.zeros_like(stored)
    with space.register(stored) as source, space.register(read) as target:
        put = space.put(keys(name, count), source.blocks())
        assert put.stored == count, (put, cluster.node_errors())
        got = space.get(keys(name, count), target.blocks())
        assert got.all_hit, (got, cluster.node_errors())
    assert np.array_equal(stored, read)


def scenario_rdma_blocks(cluster: RigCluster) -> None:
    """Every byte is moved by the card, there and back."""
    names = [f"holdfast_datanode_rdma_bytes_{way}_total" for way in ("read", "written")]
    before = [cluster.figure(name) for name in names]
    with over_rdma(cluster) as connected:
        store_and_read(connected, "rdma-blocks", BLOCK_BYTES, COUNT)
    after = [cluster.figure(name) for name in names]
    assert [end - begin for begin, end in zip(before, after, strict=True)] == [
        COUNT * BLOCK_BYTES
    ] * 2


def scenario_rdma_large_blocks(cluster: RigCluster) -> None:
    """Larger than one request to the card may be."""
    with over_rdma(cluster) as connected:
        store_and_read(connected, "rdma-large", (9 << 20) + 4096, 2)


def scenario_rdma_huge_pages(cluster: RigCluster) -> None:
    """Huge pages are registered like any other memory."""
    with over_rdma(cluster) as connected, huge_pages(2) as memory:
        memory[:] = stored = contents(16, 4, BLOCK_BYTES).tobytes()
        space = connected.space("rdma-huge", block_bytes=BLOCK_BYTES, create=True)
        with space.register(memory) as region:
            assert space.put(keys("huge", 4), region.blocks()).stored == 4
            memory[:] = bytes(len(memory))
            assert space.get(keys("huge", 4), region.blocks()).all_hit
        assert memory[:] == stored
        assert connected.stats()["rdma_failures"] == 0


def huge_pages(count: int) -> mmap.mmap:
    """Of 2 MiB, from the kernel's pool (a guest has one); without any, transparent ones."""
    try:
        return mmap.mmap(-1, count << 21, mmap.MAP_PRIVATE | MAP_HUGETLB)
    except OSError:
        assert int(FREE_HUGE_PAGES.read_text()) < count
    memory = mmap.mmap(-1, count << 21, mmap.MAP_PRIVATE)
    memory.madvise(mmap.MADV_HUGEPAGE)
    return memory


def scenario_rdma_strided(cluster: RigCluster) -> None:
    """A paged layout: each block has a piece in each layer."""
    layers, pages, piece = 6, 8, 16 << 10
    with over_rdma(cluster) as connected:
        space = connected.space("rdma-strided", block_bytes=layers * piece, create=True)
        stored = contents(2, layers * pages, piece).reshape(layers, pages, piece)
        read = np.zeros_like(stored)
        with space.register(stored) as source, space.register(read) as target:
            order = [5, 0, 3, 7]
            for region, call in ((source, space.put), (target, space.get)):
                plane = holdfast.Plane(
                    region, base=0, block_stride=piece, run_bytes=piece, runs=layers,
                    run_stride=pages * piece,
                )  # fmt: skip
                result = call(keys("strided", len(order)), holdfast.Segments.paged([plane], order))
                assert set(result.raw) <= {Status.STORED, Status.HIT}, result
        assert np.array_equal(stored[:, order], read[:, order])
        assert not read[:, [1, 2, 4, 6]].any()


def scenario_rdma_gathered(cluster: RigCluster) -> None:
    """The same layer of neighbouring pages is one work request, around a full send queue too."""
    pages, piece = 4, 520
    counter = "holdfast_datanode_rdma_work_requests_total"
    with over_rdma(cluster) as connected:
        for layers in (127, 128, 129):
            space = connected.space(
                f"rdma-gathered-{layers}", block_bytes=layers * piece, redundancy="mirror:2",
                create=True,
            )  # fmt: skip
            # One page stays free, so that layers do not touch.
            stored = contents(layers, layers, (pages + 1) * piece)
            memory = stored.copy()
            with space.register(memory) as region:
                plane = holdfast.Plane(region, 0, piece, piece, layers, (pages + 1) * piece)
                paged = holdfast.Segments.paged([plane], [2, 0, 3, 1])
                before = cluster.figure(counter)
                assert space.put(keys("gathered", pages), paged).stored == pages
                assert cluster.figure(counter) - before <= 2 * (layers + 2)
                memory[:, : pages * piece] = 0
                assert space.get(keys("gathered", pages), paged).all_hit
            assert np.array_equal(stored, memory)


def scenario_rdma_idle_nodes_sleep(cluster: RigCluster) -> None:
    """A thread that polled for ever would never be seen asleep."""
    with over_rdma(cluster) as connected:
        store_and_read(connected, "rdma-idle", 4096, 4 * COUNT)
        tasks = [
            it for node in cluster.data_nodes for it in Path(f"/proc/{node.pid}/task").iterdir()
        ]

        def have_all_slept() -> bool:
            tasks[:] = filter(_is_running, tasks)
            return not tasks

        wait_for("sleep of every thread", have_all_slept, LIMIT_S)


def _is_running(task: Path) -> bool:
    try:
        return "State:\tR" in (task / "status").read_text()
    except OSError:  # it has ended
        return False


def scenario_rdma_region_of_two_clusters(cluster: RigCluster) -> None:
    """A region is registered for each cluster object that uses it."""
    names = keys("two-clusters", COUNT)
    with over_rdma(cluster) as one, over_rdma(cluster) as other:
        spaces = [
            each.space("rdma-two-clusters", block_bytes=BLOCK_BYTES, create=True)
            for each in (one, other)
        ]
        stored = contents(10, COUNT, BLOCK_BYTES)
        memory = stored.copy()
        with spaces[0].register(memory) as region:
            assert spaces[0].put(names, region.blocks()).stored == COUNT

            def both_read_by_rdma() -> bool:
                for space in spaces:
                    memory[:] = 0
                    assert space.get(names, region.blocks()).all_hit
                    assert np.array_equal(stored, memory)
                return other.stats()["rdma_requests"] > 0

            wait_for("the other's registration", both_read_by_rdma, LIMIT_S)
        assert other.stats()["rdma_failures"] == 0


def scenario_two_guests_rdma(remote_cluster: ClusterAccess) -> None:
    with over_rdma(remote_cluster) as connected:
        store_and_read(connected, "two-guests-rdma", BLOCK_BYTES, COUNT)


def scenario_rdma_many_at_once(cluster: RigCluster) -> None:
    """Calls without number share one queue pair, each in its turn."""
    count, rounds, block_bytes = 64, 8, 4096
    with over_rdma(cluster) as connected:
        space = connected.space("rdma-at-once", block_bytes=block_bytes, create=True)
        stored = contents(9, count, block_bytes)
        read = np.zeros_like(stored)
        names = keys("at-once", count)
        with space.register(stored) as source, space.register(read) as target:
            assert space.put(names, source.blocks()).stored == count
            for _ in range(rounds):
                read[:] = 0
                pending = [
                    space.futures.get([name], target.blocks(indices=[number]))
                    for number, name in enumerate(names)
                ]
                assert all(each.result().all_hit for each in pending)
                assert np.array_equal(stored, read)
        assert connected.stats()["rdma_failures"] == 0
