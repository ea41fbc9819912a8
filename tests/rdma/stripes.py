"""Erasure-coded blocks: cards move their chunks."""

from __future__ import annotations

import numpy as np

from ops.soft_roce.cluster import RigCluster
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import LIMIT_S, contents, keys, over_rdma

BLOCK_BYTES = (256 << 10) + 100
COUNT = 16


def scenario_rdma_stripes(cluster: RigCluster) -> None:
    """Parity too; a node that stands still costs no hit, and its late chunks reach nobody."""
    names, stored = keys("stripes", COUNT), contents(18, COUNT, BLOCK_BYTES)
    memory = stored.copy()

    def moved(way: str) -> float:
        return cluster.figure(f"holdfast_datanode_rdma_bytes_{way}_total") / stored.nbytes

    with over_rdma(cluster) as connected:
        space = connected.space(
            "rdma-stripes", block_bytes=BLOCK_BYTES, redundancy="ec:1+1", create=True, force=True
        )
        with space.register(memory) as region:

            def read() -> None:
                memory[:] = 0
                assert space.get(names, region.blocks()).all_hit, connected.node_errors()
                assert np.array_equal(stored, memory)

            read_before, written_before = moved("read"), moved("written")
            assert space.put(names, region.blocks()).stored == COUNT
            assert moved("read") >= read_before + 2
            read()
            wait_for("chunks by RDMA", lambda: moved("written") >= written_before + 1, LIMIT_S)
            cluster.data_nodes[0].pause()
            try:
                read()
                memory[:] = 7
            finally:
                cluster.data_nodes[0].resume()
            cluster.wait_until_serving()
            moved("written")  # The node has run again.
            assert (memory == 7).all(), "bytes came after the call had ended"
            read()
