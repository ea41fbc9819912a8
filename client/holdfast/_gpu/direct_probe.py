"""Tests which NICs can read and write a GPU's memory."""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass

from holdfast._gpu.cuda_device import CudaDevice
from holdfast._rdma.loopback import Loopback, loopback, usable_ports
from holdfast._rdma.verbs import load_verbs
from holdfast.errors import Unsupported

_SCRATCH_BYTES = 2 << 20
"""The size of one GPU memory page."""
_PROBE_BYTES = 4096
_BLOCKED = "check that the IOMMU and PCIe ACS allow peer-to-peer traffic"


@dataclass(frozen=True, slots=True)
class DirectReach:
    """The result of the GPUDirect test."""

    mechanism: str
    """How the working NICs registered the GPU memory. It is empty if no NIC works."""
    failures: dict[str, str]
    """The cause of each failure, by the name of the RDMA device."""
    cause: str
    """A message that lists all failures, or says why there was no port to test."""


def probe_gpu_direct(device: CudaDevice, choice: str) -> DirectReach:
    """Makes every port that `choice` selects read and write scratch memory on the GPU. Registering
    is not a sufficient test, because the PCIe bus may still block the access."""
    try:
        ports = usable_ports(choice)
    except Unsupported as error:
        return DirectReach("", {}, str(error))
    mechanisms, failures = {}, {}
    for port in ports:
        try:
            scratch = device.control.allocate(_SCRATCH_BYTES)
            with loopback(load_verbs(), port) as pair:
                mechanisms[port[0]] = _probe(pair, device, scratch.ptr)
        except Exception as error:  # pyverbs and CuPy each have errors of their own.
            failures[port[0]] = (
                f"{port[0]} cannot access the memory of GPU {device.index} ({error})"
            )
    working = {mechanism for name, mechanism in mechanisms.items() if name not in failures}
    cause = f"{'; '.join(failures.values())}: see GPUDirect in docs/operations/rdma.md"
    return DirectReach(" and ".join(sorted(working)), failures, cause if failures else "")


def _probe(pair: Loopback, device: CudaDevice, address: int) -> str:
    first, second = os.urandom(_PROBE_BYTES), os.urandom(_PROBE_BYTES)
    registered, mechanism = pair.device.register_gpu_memory(address, _SCRATCH_BYTES, readonly=False)
    with contextlib.closing(registered):
        # Test reading first, so that a NIC that reaches the wrong memory never writes to it.
        device.control.write(address, first)
        if pair.read(address, registered.rkey, _PROBE_BYTES) != first:
            raise Unsupported(f"the NIC read different bytes than the GPU holds; {_BLOCKED}")
        pair.write(address, registered.rkey, second)
        by_nic = pair.read(address, registered.rkey, _PROBE_BYTES)
        device.flush_remote_writes()
        if {by_nic, device.control.read(address, _PROBE_BYTES)} != {second}:
            raise Unsupported(f"the GPU does not see the NIC's writes; {_BLOCKED}")
    return mechanism
