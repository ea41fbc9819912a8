"""Each GPU uses its own device. A made-up sysfs puts rxe1 beside GPU 0, and rxe0 beside GPU 1."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

import numpy as np

import holdfast
from holdfast._gpu import direct_probe
from holdfast._rdma import topology
from ops.soft_roce.cluster import ClusterAccess
from ops.soft_roce.device import DEVICES
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import contents, keys
from tests.rdma.falling_back import BLOCK_BYTES, COUNT, LIMIT_S, PACKET_BYTES, UDP, dropping
from tests.support.cuda.simulated_cupy import SimulatedCupy
from tests.support.made_up_sysfs import add_device

VALUES = contents(23, COUNT, BLOCK_BYTES)
NAMES = keys("gpu-ports", COUNT)


@contextlib.contextmanager
def two_gpus() -> Iterator[SimulatedCupy]:
    with tempfile.TemporaryDirectory() as folder, SimulatedCupy().installed() as cupy:
        for node, (bus, name) in enumerate((("1", "rxe1"), ("9", "rxe0"))):
            switch = f"pci0000:{bus}0/0000:{bus}0:01.0"
            add_device(Path(folder), f"{switch}/0000:{bus}a:00.0", node)
            add_device(Path(folder), f"{switch}/0000:{bus}b:00.0", node, name)
        with mock.patch.object(topology, "SYSFS", Path(folder)):
            yield cupy


@contextlib.contextmanager
def reading(
    cluster: holdfast.Cluster, cupy: SimulatedCupy, index: int
) -> Iterator[Callable[[], set[str]]]:
    """Yields a function that reads blocks into a GPU. It returns the devices that carried them,
    and "staged" if they did not all go there directly."""
    space = cluster.space("gpu-ports", block_bytes=BLOCK_BYTES, create=True)
    with space.register(VALUES) as source:
        assert space.put(NAMES, source.blocks()).all_kept
    with cupy.cuda.Device(index):
        array = cupy.adopt(np.zeros_like(VALUES))

    def read() -> set[str]:
        array.host[:] = 0
        before, segments = _packets(), region.blocks()
        assert space.get(NAMES, segments).all_hit, cluster.node_errors()
        assert np.array_equal(array.host, VALUES)
        least = BLOCK_BYTES // PACKET_BYTES
        used = {name for name, count in _packets().items() if count - before[name] >= least}
        return used | ({"staged"} if segments.gpu_report().staged_blocks else set())

    with holdfast.Gpu(index, staging_bytes=8 << 20) as gpu:
        region = gpu.register(array, BLOCK_BYTES)
        yield read
        region.close()


def _packets() -> dict[str, int]:
    counter = "ports/1/hw_counters/rcvd_pkts"
    return {name: int((DEVICES / name / counter).read_text()) for name in ("rxe0", "rxe1")}


def settles_on(device: str, read: Callable[[], set[str]]) -> None:
    def uses_only_it() -> bool:
        return all(read() == {device} for _ in range(4))

    wait_for(f"direct reads through {device} alone", uses_only_it, LIMIT_S)


def scenario_two_guests_gpu_ports(remote_cluster: ClusterAccess) -> None:
    """A GPU's blocks come through the device beside it, or through the one that a map names."""
    with two_gpus() as cupy:
        for index, ports, device in (
            (0, "", "rxe1"),
            (1, "", "rxe0"),
            (1, "0=rxe0;1=rxe1", "rxe1"),
        ):
            with (
                remote_cluster.connect("rdma", rdma_device=ports, gpu=index) as cluster,
                reading(cluster, cupy, index) as read,
            ):
                settles_on(device, read)


def scenario_two_guests_gpu_port_fails(remote_cluster: ClusterAccess) -> None:
    """While the network of a GPU's own device drops RDMA, its blocks take the other device."""
    with (
        two_gpus() as cupy,
        remote_cluster.connect("rdma", gpu=0) as cluster,
        reading(cluster, cupy, 0) as read,
    ):
        settles_on("rxe1", read)
        with dropping("iif", "eth1", "ipproto", UDP):
            settles_on("rxe0", read)
        settles_on("rxe1", read)


def scenario_two_guests_gpu_direct_on_one_port(remote_cluster: ClusterAccess) -> None:
    """If the nearest device cannot reach a GPU's memory, GPUDirect goes on through the other."""
    probe = direct_probe._probe

    def refusing_rxe1(pair, *arguments):
        if pair.device.name == "rxe1":
            raise holdfast.Unsupported("the bus refuses")
        return probe(pair, *arguments)

    with two_gpus() as cupy, mock.patch.object(direct_probe, "_probe", refusing_rxe1):
        with holdfast.Gpu(0, staging_bytes=1 << 20) as gpu:
            assert (gpu.check_direct(), list(gpu.direct_failures())) == ("nvidia-peermem", ["rxe1"])
        with remote_cluster.connect("rdma", gpu=0) as cluster, reading(cluster, cupy, 0) as read:
            settles_on("rxe0", read)
