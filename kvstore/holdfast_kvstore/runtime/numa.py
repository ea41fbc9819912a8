"""Sets a preferred NUMA node for memory. Unlike a binding, it falls back to other nodes."""

from __future__ import annotations

import ctypes
import os
import platform

_SYSTEM_CALLS = {
    "x86_64": {"mbind": 237, "set_mempolicy": 238},
    "aarch64": {"mbind": 235, "set_mempolicy": 237},
}
"""The system call numbers by architecture, because glibc has no wrappers for these calls."""
_MPOL_PREFERRED = 1


def prefer_for_thread(numa_node: int) -> None:
    """Sets the preferred NUMA node of this thread and its future threads. Raises OSError."""
    _call("set_mempolicy", (), numa_node)


def prefer_for_range(address: int, nbytes: int, numa_node: int) -> None:
    """Sets the preferred NUMA node of a mapping's untouched pages. Raises OSError."""
    _call("mbind", (address, nbytes), numa_node)


def _call(name: str, memory: tuple[int, ...], numa_node: int) -> None:
    numbers = _SYSTEM_CALLS.get(platform.machine())
    if numbers is None:
        raise OSError(f"{name} is not known on {platform.machine()}")
    mask = (ctypes.c_uint64 * (numa_node // 64 + 1))()
    mask[-1] = 1 << numa_node % 64
    head = map(ctypes.c_long, (numbers[name], *memory, _MPOL_PREFERRED))
    bits, flags = ctypes.c_long(64 * len(mask) + 1), ctypes.c_long(0)
    if ctypes.CDLL(None, use_errno=True).syscall(*head, mask, bits, flags) != 0:
        raise OSError(f"{name} failed: {os.strerror(ctypes.get_errno())}")
