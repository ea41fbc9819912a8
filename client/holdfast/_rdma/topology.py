"""Reads from sysfs how far this machine's RDMA devices are from its GPUs."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from holdfast._memory import cuda_driver
from holdfast.errors import Unsupported
from holdfast_kvstore.runtime.files import read_value

SYSFS = Path("/sys")
_NVIDIA = "0x10de"
_DISPLAY_CONTROLLER = "0x03"
"""The PCI base class of GPUs. NVIDIA's NVSwitches and audio functions have other classes."""


class Distance(NamedTuple):
    """How far an RDMA device is from a GPU. Lower is nearer."""

    minus_shared: int
    """The negated number of PCI bridges that both devices share, counting a root complex as one."""
    crosses_numa_nodes: bool

    def __str__(self) -> str:
        if self.minus_shared:
            return "same root complex" if self.minus_shared == -1 else "same PCIe switch"
        return "other NUMA node" if self.crosses_numa_nodes else "other root complex"


class Topology:
    """The host's PCI topology. GPUs are named by PCI address, and unknown distances are equal."""

    def __init__(self) -> None:
        self._pci = SYSFS / "bus/pci/devices"
        self._rdma = SYSFS / "class/infiniband"
        self._places: dict[Path, tuple[tuple[str, ...], int | None]] = {}

    @cached_property
    def gpus(self) -> list[str]:
        """The PCI addresses of all the host's GPUs in the order of `nvidia-smi`, including those
        that are hidden from this process."""
        return [
            folder.name
            for folder in sorted(self._pci.glob("*"))
            if read_value(folder / "vendor") == _NVIDIA
            and read_value(folder / "class").startswith(_DISPLAY_CONTROLLER)
        ]

    def numa_node_of(self, index: int) -> int | None:
        """Returns the NUMA node of the GPU that has this number in this process, if it is known."""
        try:
            return self._place(self._pci / cuda_driver.pci_address(index))[1]
        except Unsupported:
            return None

    def distance(self, gpu: str, device: str) -> Distance:
        ours, our_node = self._place(self._pci / gpu)
        theirs, their_node = self._place(self._rdma / device / "device")
        pairs = zip(ours, theirs, strict=False)
        shared = len(list(itertools.takewhile(lambda pair: pair[0] == pair[1], pairs)))
        return Distance(-shared, our_node != their_node and our_node is not None)

    def tiers(self, gpu: str, devices: Sequence[str]) -> list[list[str]]:
        """Returns the RDMA devices in tiers, from the nearest to the farthest.

        If several GPUs are equally near to the same devices, each GPU prefers a different subset.
        """
        groups = {each: self._groups(each, devices) for each in sorted({gpu, *self.gpus})}
        tiers = []
        for group in groups[gpu]:
            rivals = [each for each, theirs in groups.items() if group in theirs]
            names = group[1]
            share = names[rivals.index(gpu) % len(names) :: len(rivals)]
            tiers += [share, [name for name in names if name not in share]]
        return [tier for tier in tiers if tier]

    def _groups(self, gpu: str, devices: Sequence[str]) -> list[tuple[Distance, list[str]]]:
        distances = {name: self.distance(gpu, name) for name in devices}
        ordered = sorted(distances, key=lambda name: (distances[name], len(name), name))
        return [
            (far, list(names)) for far, names in itertools.groupby(ordered, distances.__getitem__)
        ]

    def _place(self, device: Path) -> tuple[tuple[str, ...], int | None]:
        """Returns the bridges above a PCI device, from its root complex on, and its NUMA node."""
        if device not in self._places:
            above = device.resolve().parent.parts if device.exists() else ()
            bridges = tuple(itertools.dropwhile(lambda name: not name.startswith("pci"), above))
            node = read_value(device / "numa_node")
            self._places[device] = bridges, int(node) if node.isdigit() else None
        return self._places[device]
