"""Chooses the RDMA port of each connection: one that is near the process's GPUs, or the route's."""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Literal, NamedTuple

from holdfast._memory import cuda_driver
from holdfast._rdma.port_map import all_ports_of, ports_by_gpu
from holdfast._rdma.queue_pair import Port
from holdfast._rdma.topology import Topology
from holdfast.errors import InvalidArgument, Unsupported
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_native import rdma_ports, rdma_subnets

GpuChoice = int | Literal["auto"] | None
Subnet = tuple[IPv4Address | IPv6Address, int]
PortName = tuple[str, int]
"""A device and the number of one of its ports."""
_PORTS_S = 1.0
"""How long port lists are cached. A listing reads thousands of sysfs files, and connections open
in bursts."""
_AVOIDED_S = 300.0
_AVOIDED_MAX = 65_536


class Route(NamedTuple):
    """The local and remote addresses of a TCP connection to a data node."""

    local: str
    remote: str
    is_standby: bool
    """Whether this route is a fallback, because the node also has an address in a nearer subnet."""


def gpu_addresses(gpu: GpuChoice) -> list[str]:
    """Returns the PCI addresses that `gpu` of `connect` stands for. Raises InvalidArgument."""
    if gpu is None:
        return []
    if gpu == "auto":
        return [cuda_driver.pci_address(index) for index in cuda_driver.gpus_in_use()]
    try:
        count = cuda_driver.gpu_count()
    except Unsupported as error:
        raise InvalidArgument(f"gpu is {gpu}, but CUDA cannot be used: {error}") from error
    if gpu >= count:
        raise InvalidArgument(f"gpu is {gpu}, but this process sees {count} GPUs")
    return [cuda_driver.pci_address(gpu)]


def mapped_ports(rdma_device: str, gpu: str, topology: Topology) -> list[Port]:
    """Returns the active ports that `rdma_device` maps to the GPU with this PCI address."""
    by_gpu = ports_by_gpu(rdma_device)
    number = topology.gpus.index(gpu) if gpu in topology.gpus else gpu
    choice = by_gpu.get(gpu) or by_gpu.get(number)
    return rdma_ports(choice) if choice else []


def ranked_ports(rdma_device: str, gpu: str, topology: Topology) -> list[list[Port]]:
    """Returns the active ports in tiers, from those that a GPU prefers to the farthest."""
    mapped = mapped_ports(rdma_device, gpu, topology)
    taken = {port[:2] for port in mapped}
    rest = [port for port in rdma_ports(all_ports_of(rdma_device)) if port[:2] not in taken]
    tiers = topology.tiers(gpu, list(dict.fromkeys(port[0] for port in rest)))
    ranked = [[port for port in rest if port[0] in tier] for tier in tiers]
    return [mapped, *ranked] if mapped else ranked


class PortChooser:
    """Selects an RDMA port for each route. The ranking is fixed, but port addresses are reread."""

    def __init__(self, rdma_device: str = "", gpus: Sequence[str] = ()) -> None:
        """`rdma_device` is as for `connect`, and `gpus` holds PCI addresses."""
        self.choice = all_ports_of(rdma_device)
        self.unfit: frozenset[str] = frozenset()
        """Devices that cannot access a GPU's memory. They are used only if no other fits."""
        topology = Topology()
        of_gpus = [ranked_ports(rdma_device, gpu, topology) for gpu in gpus]
        tiers = [
            [port for ports in tier for port in ports]
            for tier in itertools.zip_longest(*of_gpus, fillvalue=[])
        ]
        self._tiers = [{port[:2] for port in tier} for tier in tiers]
        self._mapped = {it[:2] for gpu in gpus for it in mapped_ports(rdma_device, gpu, topology)}
        self._subnets = {port[:2]: rdma_subnets(port) for tier in tiers for port in tier}
        self._ports: dict[str | None, tuple[float, list[Port]]] = {}
        """A cache of the ports for each local address, with its expiry time."""
        self._avoided_until: LruCache[tuple[PortName, str], float] = LruCache(_AVOIDED_MAX)

    @property
    def follows_routes(self) -> bool:
        """Whether each connection simply uses the RDMA port with its TCP socket's local address."""
        return not self.choice and len(self._subnets) < 2

    def near_subnets(self) -> list[list[Subnet]]:
        return [[it for port in tier for it in self._subnets[port]] for tier in self._tiers]

    def ports_for(self, route: Route) -> list[Port]:
        """Returns the ports that connections on `route` use round-robin. Raises OSError if none."""
        for ports in self._candidates(route):
            if fit := [port for port in ports if port[0] not in self.unfit]:
                return fit
        return self._read(route.local)

    def avoid(self, port: Port, route: Route) -> None:
        """Stops choosing `port` for this node for a while, after it got no response."""
        self._avoided_until.put((port[:2], route.remote), time.monotonic() + _AVOIDED_S)

    def _candidates(self, route: Route) -> Iterator[list[Port]]:
        preferred = [self._mapped, *({*self._on_link(tier, route)} for tier in self._tiers)]
        # Ports that an operator has named are tried even if the node is in another subnet.
        for names in () if route.is_standby else preferred + (self._tiers if self.choice else []):
            yield [
                port
                for port in (self._read(None) if names else ())
                if port[:2] in names
                and (self._avoided_until.peek((port[:2], route.remote)) or 0) < time.monotonic()
            ]
        with contextlib.suppress(OSError):
            yield self._read(route.local)

    def _on_link(self, tier: set[PortName], route: Route) -> Iterator[PortName]:
        node = ip_address(route.remote)
        for port in tier:
            if any(node in ip_network(subnet, strict=False) for subnet in self._subnets[port]):
                yield port

    def _read(self, local: str | None) -> list[Port]:
        """Returns the ports for a local address, or else all of them."""
        until_s, ports = self._ports.get(local, (0.0, []))
        if time.monotonic() >= until_s:
            ports = rdma_ports(self.choice, local)
            self._ports[local] = time.monotonic() + _PORTS_S, ports
        return ports
