"""Files of a volume: the NICs move their whole chunks."""

import numpy as np

from ops.soft_roce.cluster import serving_cluster
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import LIMIT_S, contents, over_rdma

FILE_BYTES = (2 << 20) + 5000


def scenario_rdma_volumes(device):
    """A put from a region and `read_into` one, with a tail that does not fill a chunk."""
    stored = contents(21, 1, FILE_BYTES)
    memory = stored.copy()
    with serving_cluster(device.address, flash_mib=64) as cluster, over_rdma(cluster) as connected:

        def moved(way):
            return cluster.figure(f"holdfast_datanode_rdma_bytes_{way}_total")

        volume = connected.volume("weights", create=True)
        with volume.register(memory) as region:
            read_before, written_before = moved("read"), moved("written")
            volume.put("model.bin", region)
            assert moved("read") - read_before >= 2 << 20, connected.node_errors()
            memory[:] = 0
            assert volume.read_into("model.bin", region) == FILE_BYTES
            assert np.array_equal(stored, memory)
            wait_for(
                "chunks by RDMA", lambda: moved("written") - written_before >= 2 << 20, LIMIT_S
            )
