"""Tests this machine's RDMA devices, and reports each GPU's preferred ports, without a cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass

from holdfast._memory import cuda_driver
from holdfast._rdma.device import Device
from holdfast._rdma.loopback import Loopback, loopback, usable_ports
from holdfast._rdma.port_chooser import mapped_ports, ranked_ports
from holdfast._rdma.port_map import all_ports_of, check_rdma_device, ports_by_gpu
from holdfast._rdma.queue_pair import Port, QueuePair
from holdfast._rdma.topology import Topology
from holdfast._rdma.verbs import load_verbs
from holdfast.errors import InvalidArgument

__all__ = [
    "GpuPorts",
    "Loopback",
    "Port",
    "all_ports_of",
    "check_library",
    "check_ports",
    "check_queue_pair",
    "gpu_ports",
    "open_loopback",
    "usable_ports",
]


@dataclass(frozen=True, slots=True)
class GpuPorts:
    """The RDMA ports that a process prefers if it uses one GPU."""

    index: int
    """The GPU's number in this process."""
    host_number: int | None
    """The GPU's number among all GPUs of the host, as a map in `rdma_device` names it."""
    pci_address: str
    numa_node: int | None
    ports: list[Port]
    """The preferred ports. The list is empty if the machine has no usable port."""
    reason: str
    """Why these ports are preferred, such as "same PCIe switch"."""


def check_ports(rdma_device: str) -> None:
    """Raises InvalidArgument unless this machine has each device and GPU that is named, and a map
    names each GPU once."""
    check_rdma_device(all_ports_of(rdma_device))
    gpus, seen = Topology().gpus, set()
    addresses = {name: it for number, it in enumerate(gpus) for name in (number, it)}
    for name in ports_by_gpu(rdma_device):
        if name not in addresses:
            found = ", ".join(f"{number} ({address})" for number, address in enumerate(gpus))
            raise InvalidArgument(
                f"rdma_device names GPU {name}, but this host's GPUs are: {found or 'none'}"
            )
        if addresses[name] in seen:
            raise InvalidArgument(f"rdma_device names GPU {addresses[name]} twice")
        seen.add(addresses[name])


def gpu_ports(rdma_device: str = "") -> list[GpuPorts]:
    """Returns the preferred ports of each visible GPU. `rdma_device` is as for `connect`.

    Raises Unsupported if CUDA cannot be used, and InvalidArgument.
    """
    topology, found = Topology(), []
    for index in range(cuda_driver.gpu_count()):
        address = cuda_driver.pci_address(index)
        ports = next(iter(ranked_ports(rdma_device, address, topology)), [])
        reason = str(topology.distance(address, ports[0][0])) if ports else ""
        if mapped_ports(rdma_device, address, topology):
            reason = f"mapped, {reason}"
        number = topology.gpus.index(address) if address in topology.gpus else None
        found.append(GpuPorts(index, number, address, topology.numa_node_of(index), ports, reason))
    return found


def check_library() -> None:
    """Raises Unsupported, with installation advice, unless pyverbs can be loaded."""
    load_verbs()


def check_queue_pair(device: str) -> None:
    """Creates and destroys a queue pair on `device`. Raises Unsupported and pyverbs' errors."""
    verbs = load_verbs()
    with closing(Device(verbs, device, 0)) as opened:
        QueuePair(verbs, opened, (device, 1, 0, bytes(16))).close()


@contextmanager
def open_loopback(port: Port) -> Iterator[Loopback]:
    """Connects a queue pair on `port` to itself. Raises Unsupported and pyverbs' errors."""
    with loopback(load_verbs(), port) as pair:
        yield pair
