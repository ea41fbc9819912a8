"""A port that loses its link is reported as that, by data nodes and by clients."""

from __future__ import annotations

import contextlib
import logging
import logging.handlers
import subprocess
from collections.abc import Callable, Iterator
from unittest import mock

import numpy as np

import holdfast
from holdfast._rdma.device import Device
from ops.soft_roce.cluster import RigCluster, serving_cluster
from ops.soft_roce.device import RdmaDevice
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import LIMIT_S, contents, keys

BLOCK_BYTES, COUNT = 64 << 10, 8
OWN_END, FAR_END = "v0", "v1"
"""The two ends of a lone guest's cable."""


def scenario_rdma_port_down(device: RdmaDevice) -> None:
    """The first reports name the port, so no timeout has caused them."""
    if device.interface != OWN_END:  # Never take down the link of a real machine.
        return
    failure = f"RDMA port {device.name}:{device.port} is down"
    with serving_cluster(device.address, data_nodes=1) as cluster, client_log() as said:
        # Otherwise clients on this machine would use shared memory.
        cluster.data_nodes[0].config_path.with_suffix(".socket").unlink()
        check_outage(cluster, failure, has_own_event=True)
        assert said()[0].startswith(failure), said()
        assert f"RDMA port {device.name}:{device.port} is active again" in said()

        # A client on another machine has no event of its own, and learns the cause from the node.
        take_events = Device.take_events
        before = len(said())
        with mock.patch.object(Device, "take_events", lambda it: take_events(it)[:0]):
            check_outage(cluster, failure, has_own_event=False)
        assert failure in said()[before], said()

        assert cluster.figure("holdfast_datanode_rdma_port_failures_total") == 2
        log = cluster.data_nodes[0].log_path.read_text()
        assert log.count(failure) == log.count("RDMA port is active again") == 2, log


def check_outage(cluster: RigCluster, failure: str, *, has_own_event: bool) -> None:
    down = f'holdfast_datanode_rdma_port_down{{port="{failure.split()[2]}"}}'
    stored, names = contents(31, COUNT, BLOCK_BYTES), keys("port", COUNT)
    memory = stored.copy()
    with cluster.connect("auto", lanes=1) as connected:
        space = connected.space("port", block_bytes=BLOCK_BYTES, create=True)
        with space.register(memory) as region:
            assert space.put(names, region.blocks()).all_kept

            def reads_by_rdma() -> bool:
                before = connected.stats()["rdma_requests"]
                memory[:] = 0
                assert space.get(names, region.blocks()).all_hit, connected.node_errors()
                assert np.array_equal(stored, memory)
                return connected.stats()["rdma_requests"] > before

            wait_for("payload by RDMA", reads_by_rdma, LIMIT_S)
            with unplugged():
                wait_for("the node's metric", lambda: has_figure(cluster, down), LIMIT_S)
                if not has_own_event:  # An idle client does not read its connections.
                    reads_by_rdma()
                wait_for("the client's error", lambda: names_port(connected, failure), LIMIT_S)
                assert not reads_by_rdma()
            wait_for("payload by RDMA again", reads_by_rdma, LIMIT_S)
            assert not has_figure(cluster, down)


def names_port(connected: holdfast.Cluster, failure: str) -> bool:
    return any(failure in it for it in connected.node_errors().values())


def has_figure(cluster: RigCluster, name: str) -> bool:
    with contextlib.suppress(ValueError):  # A port is listed from its first failure on.
        return cluster.figure(name) == 1
    return False


@contextlib.contextmanager
def unplugged() -> Iterator[None]:
    subprocess.run(("ip", "link", "set", FAR_END, "down"), check=True, timeout=LIMIT_S)
    try:
        yield
    finally:
        subprocess.run(("ip", "link", "set", FAR_END, "up"), check=True, timeout=LIMIT_S)


@contextlib.contextmanager
def client_log() -> Iterator[Callable[[], list[str]]]:
    """Yields a function that returns the client's warnings about RDMA so far."""
    logger, handler = logging.getLogger("holdfast"), logging.handlers.BufferingHandler(10_000)
    logger.addHandler(handler)
    try:
        yield lambda: [it.getMessage() for it in handler.buffer if "RDMA" in it.getMessage()]
    finally:
        logger.removeHandler(handler)
