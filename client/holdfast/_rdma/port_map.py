"""Parses `rdma_device`, which names ports either for all GPUs or as a map by GPU."""

from __future__ import annotations

import re

from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_text
from holdfast_native import rdma_devices

_GPU = re.compile(r"([0-9]{1,4})|(?:0{4})?([0-9a-f]{4}:[0-9a-f]{2}:[0-9a-f]{2}\.[0-7])")
"""Matches a GPU's number or PCI address, including the eight-digit domain of `nvidia-smi`."""


def ports_by_gpu(rdma_device: str) -> dict[int | str, str]:
    """Returns the ports that a map gives each GPU, by the GPU's number or its PCI address.

    The result is empty if `rdma_device` is not a map. Raises InvalidArgument.
    """
    found: dict[int | str, str] = {}
    if "=" not in rdma_device:
        return found
    for entry in filter(str.strip, rdma_device.split(";")):
        name, _, ports = (part.strip() for part in entry.partition("="))
        gpu = _GPU.fullmatch(name.lower())
        if gpu is None or not ports or "=" in ports:
            raise InvalidArgument(
                f"rdma_device has the entry {entry.strip()!r}, but a map consists of GPU=PORTS, "
                "separated by semicolons, such as '0=mlx5_0;1=mlx5_1,mlx5_2'. GPU is a number or a "
                "PCI address"
            )
        key = gpu[2] or int(gpu[1])
        if key in found:
            raise InvalidArgument(f"rdma_device names GPU {name} twice")
        found[key] = ports
    return found


def all_ports_of(rdma_device: str) -> str:
    """Returns all ports that `rdma_device` names, separated by commas. Raises InvalidArgument."""
    choice = ",".join(ports_by_gpu(rdma_device).values()) or rdma_device
    try:
        rdma_devices(choice)
    except ValueError as error:
        raise InvalidArgument(f"rdma_device: {error}") from None
    return choice


def check_rdma_device(choice: str) -> None:
    """Raises InvalidArgument unless `choice` is empty or names ports of this machine's devices."""
    check_text("rdma_device", choice)
    try:
        absent = set(rdma_devices(choice)) - set(rdma_devices())
    except ValueError as error:
        raise InvalidArgument(f"rdma_device: {error}") from None
    if absent:
        found = ", ".join(rdma_devices()) or "none"
        raise InvalidArgument(
            f"there is no RDMA device named {min(absent)!r}; available devices: {found}"
        )
