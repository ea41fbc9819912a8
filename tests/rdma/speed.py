"""How fast blocks move by RDMA, against what the device's own test programs reach there."""

from __future__ import annotations

import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np

import holdfast
import holdfast_native
from bench.figure import Bound, Figure
from bench.pairs import Pairs, Sample, alternate
from holdfast._rdma.queue_pair import SIGNAL_EVERY
from ops.soft_roce.cluster import DATA_NODES, RigCluster
from ops.soft_roce.device import RdmaDevice
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import contents, keys, over_rdma

BLOCK_BYTES = 1 << 20
COUNT = 32
PAIRS = 5
TOOL_BLOCKS = 64
TOOL_PORT = 18515
TOOL_LIMIT_S = 60.0
MIB = 1 << 20
WORK_REQUESTS = "holdfast_datanode_rdma_work_requests_total"
PER_BATCH_MAX = {
    "client_sends": 1.0,
    # The answer, and the end of one send in SIGNAL_EVERY.
    "client_completions": 1.01,
    "client_interrupts": 1.02,
    # One write for blocks that touch, and the answer.
    "node_work_requests": 2.0,
    # The request, and the end of its answer.
    "node_interrupts": 2.1,
}


def scenario_rdma_speed(device: RdmaDevice, cluster: RigCluster) -> list[Figure]:
    """Batches of 32 x 1 MiB."""
    with over_rdma(cluster) as connected:
        space = connected.space("rdma-speed", block_bytes=BLOCK_BYTES, create=True)
        stored = contents(10, COUNT, BLOCK_BYTES)
        read = np.zeros_like(stored)
        names = keys("speed", COUNT)
        with space.register(stored) as source, space.register(read) as target:

            def put() -> Sample:
                space.delete(names)
                began = time.perf_counter()
                result = space.put(names, source.blocks())
                seconds = time.perf_counter() - began
                assert result.stored == COUNT, result
                return Sample(stored.nbytes, seconds)

            def get() -> Sample:
                began = time.perf_counter()
                result = space.get(names, target.blocks())
                seconds = time.perf_counter() - began
                assert result.all_hit, (result, connected.node_errors())
                return Sample(stored.nbytes, seconds)

            # A put is summed before it is sent and where it has arrived, a get where it has.
            puts = alternate(put, lambda: limit(device, "ib_read_bw", stored, 2), PAIRS)
            before = cluster.figure(WORK_REQUESTS)
            gets = alternate(get, lambda: limit(device, "ib_write_bw", stored, 1), PAIRS)
            requests = cluster.figure(WORK_REQUESTS) - before
        assert np.array_equal(stored, read)
    # One write a block, and each node's answer.
    per_mib = counted("work_requests_per_mib", requests / (PAIRS + 1) / COUNT, 1.1)
    return [ratio("get", gets), ratio("put", puts), per_mib]


def scenario_rdma_counts(cluster: RigCluster) -> list[Figure]:
    """What a get of one node asks of both sides, over more batches than a send queue holds."""
    names, batches = keys("counts", 1) * 4, 2 * SIGNAL_EVERY
    with over_rdma(cluster) as connected:
        space = connected.space("rdma-counts", block_bytes=4096, create=True)
        with space.register(contents(19, len(names), 4096)) as region:
            blocks = region.blocks()
            assert space.put(names, blocks).all_kept
            before = counts(cluster, connected)
            assert all(space.get(names, blocks).all_hit for _ in range(batches))
            after = counts(cluster, connected)
    return [
        counted(f"{name}_per_batch", (after[name] - before[name]) / batches, bound)
        for name, bound in PER_BATCH_MAX.items()
    ]


def ratio(what: str, pairs: Pairs) -> Figure:
    return Figure(
        f"rdma_{what}_1mib_vs_limit",
        "ratio",
        pairs.rate_ratios(),
        Bound(must=0.65, aim=0.95),
        pairs.rates_beside("MB/s", 1e-6),
    )


def counts(cluster: RigCluster, connected: holdfast.Cluster) -> dict[str, float]:
    """What both sides have counted so far."""
    stats = connected.stats()
    return {
        "client_sends": stats["rdma_requests"],
        "client_completions": stats["rdma_ends"],
        "client_interrupts": stats["rdma_wakes"],
        "node_work_requests": cluster.figure(WORK_REQUESTS),
        "node_interrupts": cluster.figure("holdfast_datanode_rdma_wakes_total"),
    }


def counted(name: str, count: float, most: float) -> Figure:
    return Figure(f"rdma_{name}", "count", [count], Bound(must=most, aim=most, at_least=False), {})


def limit(device: RdmaDevice, tool: str, blocks: np.ndarray, passes: int) -> Sample:
    """The device alone and so many checksums of the same bytes, both as parallel as the cluster.

    The device's rate is the better of one process with a queue pair for each data node, and one
    process for each data node at the same time.
    """
    with ThreadPoolExecutor(DATA_NODES) as pool:
        ports = range(TOOL_PORT, TOOL_PORT + DATA_NODES)
        parallel = sum(pool.map(lambda port: bandwidth(device, tool, port, 1), ports))
        single = bandwidth(device, tool, TOOL_PORT, DATA_NODES)
        shares = [share.data for share in np.array_split(blocks, DATA_NODES)] * passes
        began = time.perf_counter()
        list(pool.map(holdfast_native.crc32c, shares))
        checksums_s = time.perf_counter() - began
    return Sample(blocks.nbytes, blocks.nbytes / max(parallel, single) + checksums_s)


def bandwidth(device: RdmaDevice, tool: str, port: int, queue_pairs: int) -> float:
    """What one of perftest's programs reaches with requests of a block's size, bytes a second."""
    command = (
        *(tool, "-F", "-d", device.name, "-x", str(device.gid_index), "-p", str(port)),
        *("-q", str(queue_pairs), "-s", str(BLOCK_BYTES), "-n", str(TOOL_BLOCKS // queue_pairs)),
    )
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as serving:
        try:
            said = wait_for("a measurement", lambda: measured(command, device), TOOL_LIMIT_S)
        finally:
            serving.kill()
    (line,) = (line for line in said.splitlines() if line.split()[:1] == [str(BLOCK_BYTES)])
    return float(line.split()[3]) * MIB


def measured(command: tuple[str, ...], device: RdmaDevice) -> str:
    """What the program prints; nothing while nobody answers it."""
    ended = subprocess.run(
        (*command, device.address), capture_output=True, text=True, timeout=TOOL_LIMIT_S
    )
    return "" if ended.returncode else ended.stdout
