"""Data nodes and callers on NICs that allow less than soft-RoCE and NVIDIA's do."""

from __future__ import annotations

import json
import subprocess
import sys
from dataclasses import asdict

from ops.soft_roce.cluster import PAIRS_MAX, serving_cluster
from ops.soft_roce.device import RdmaDevice
from ops.soft_roce.nic_limits import BROADCOM, INTEL_E810, SMALL_REGIONS, Nic, limited_like
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import LIMIT_S, over_rdma, store_and_read
from tests.rdma.other_caller import other_caller

CREATE_QUEUE_PAIR = """
import sys
from pyverbs import cq, device, pd, qp
context = device.Context(name=sys.argv[1])
queue = cq.CQ(context, 16)
cap = qp.QPCap(max_inline_data=int(sys.argv[2]))
qp.QP(pd.PD(context), qp.QPInitAttr(qp_type=2, scq=queue, rcq=queue, cap=cap))
"""
REGISTER_LARGE_REGION = """
import json, logging, sys
from ops.soft_roce.cluster import ClusterAccess
logging.basicConfig()
with ClusterAccess(**json.load(sys.stdin)).connect("rdma") as connected:
    connected.space("large", block_bytes=4096, create=True).allocate(8 << 20).close()
"""


def scenario_rdma_region_limit(device: RdmaDevice) -> None:
    """Beyond `max_mr_size`, both sides name that limit."""
    with limited_like(SMALL_REGIONS), serving_cluster(device.address, data_nodes=1) as cluster:
        log = cluster.data_nodes[0].log_path
        wait_for("the node's warning", lambda: "RDMA is unavailable" in log.read_text(), LIMIT_S)
        assert "at most 4194304 bytes in one region (max_mr_size)" in log.read_text()
        command, access = (sys.executable, "-c", REGISTER_LARGE_REGION), asdict(cluster.access)
        ended = subprocess.run(
            command, input=json.dumps(access), capture_output=True, text=True, timeout=LIMIT_S
        )
        assert ended.returncode == 0 and "max_mr_size is 4194304" in ended.stderr, ended.stderr


def scenario_rdma_broadcom_limits(device: RdmaDevice) -> None:
    check_blocks_move(device, BROADCOM)


def scenario_rdma_intel_limits(device: RdmaDevice) -> None:
    check_blocks_move(device, INTEL_E810)


def check_blocks_move(device: RdmaDevice, nic: Nic) -> None:
    with limited_like(nic), serving_cluster(device.address) as cluster:
        assert allows_inline(device, nic.inline_bytes_max)
        assert not allows_inline(device, nic.inline_bytes_max + 1)
        for what in ("store", "load"):
            with other_caller(cluster, what, "limited") as process:
                assert process.wait(LIMIT_S) == 0
        with over_rdma(cluster) as connected:
            # Responses grow with the batch, from below every inline limit to above 256 bytes.
            for count in (1, 8, 16, 24, 32, 48, 128):
                store_and_read(connected, f"batch-{count}", 4096, count)
            assert connected.stats()["rdma_failures"] == 0, connected.node_errors()
        # More queue pairs than one node has room for at a time: closed ones give their room back.
        for number in range(min(PAIRS_MAX.values()) // 2 + 1):
            with over_rdma(cluster) as connected:
                store_and_read(connected, f"again-{number}", 4096, 16)


def allows_inline(device: RdmaDevice, nbytes: int) -> bool:
    command = (sys.executable, "-c", CREATE_QUEUE_PAIR, device.name, str(nbytes))
    return subprocess.run(command, capture_output=True, timeout=LIMIT_S).returncode == 0
