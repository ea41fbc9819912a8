"""The checks of io_uring and direct I/O for flash, clock synchronization, FUSE and GPUs."""

from __future__ import annotations

import ctypes
import errno
import os
import tempfile
from pathlib import Path

from holdfast import Gpu
from holdfast.errors import Unsupported
from holdfast.rdma import GpuPorts, gpu_ports
from holdfast_cli.checks.finding import Finding, fine, note
from holdfast_gateways.fuse.mount_points import missing_requirement
from holdfast_kvstore.policies import TIMES

_IO_URING_SETUP = 425
"""Number of the system call on every architecture (since Linux 5.1)."""
_PARAMS_BYTES = 120
_FEATURES_OFFSET, _FEATURE_EXT_ARG = 20, 1 << 8
"""The offset of `features` in `struct io_uring_params`, and the bit that flash needs."""
_UNSYNCHRONISED = 0x40
_TIMEX_BYTES = 208
_STATUS_OFFSET = 40
"""The offset of `status` in `struct timex` with 64-bit longs."""
_CLOCK_ERROR = 5
_SUBJECT = "GPU"
_STAGING_BYTES = 1 << 20


def check_io_uring() -> list[Finding]:
    """Checks whether the kernel lets this process use io_uring."""
    library = ctypes.CDLL(None, use_errno=True)
    parameters = ctypes.create_string_buffer(_PARAMS_BYTES)
    descriptor = library.syscall(_IO_URING_SETUP, 1, parameters)
    if descriptor >= 0:
        os.close(descriptor)
        if ctypes.c_uint32.from_buffer(parameters, _FEATURES_OFFSET).value & _FEATURE_EXT_ARG:
            return [fine("io_uring", "usable")]
        advice = "flash I/O falls back to threads, which use more CPU: upgrade to Linux 5.11"
        return [note("io_uring", "too old", advice)]
    code = ctypes.get_errno()
    name = errno.errorcode.get(code, str(code))
    return [
        note(
            "io_uring",
            f"not usable ({name})",
            "flash I/O falls back to threads, which use more CPU: run `sysctl "
            "kernel.io_uring_disabled=0`, or allow io_uring in the sandbox",
        )
    ]


def check_direct_io(folder: Path) -> list[Finding]:
    """Checks whether a flash file in `folder` could bypass the page cache with O_DIRECT."""
    subject = "direct I/O"
    try:
        with tempfile.NamedTemporaryFile(dir=folder) as file:
            os.close(os.open(file.name, os.O_RDWR | os.O_DIRECT))
    except OSError as error:
        text = f"not usable in {folder} ({errno.errorcode.get(error.errno or 0, error)})"
        advice = "put a data node's flash.path on ext4, XFS or a dedicated SSD or NVMe device"
        return [note(subject, text, advice)]
    return [fine(subject, f"usable in {folder}")]


def check_clock() -> list[Finding]:
    """Checks that the kernel's clock is synchronized. Credentials contain a timestamp, and are
    refused if the clocks of two hosts differ too much."""
    library = ctypes.CDLL(None, use_errno=True)
    timex = ctypes.create_string_buffer(_TIMEX_BYTES)
    state = library.adjtimex(timex)
    status = int.from_bytes(timex.raw[_STATUS_OFFSET : _STATUS_OFFSET + 4], "little")
    if state in (-1, _CLOCK_ERROR) or status & _UNSYNCHRONISED:
        return [
            note(
                "clock",
                "not synchronised",
                f"requests of operators and data nodes are refused if clocks differ by more than "
                f"{TIMES.credential_skew_s} s: run chrony or systemd-timesyncd",
            )
        ]
    return [fine("clock", "synchronised")]


def check_fuse() -> list[Finding]:
    """Checks whether this user can mount. A failure is only a note, as only mounts need FUSE."""
    if (missing := missing_requirement()) is None:
        return [fine("FUSE", "volumes can be mounted")]
    reason, advice = missing
    return [note("FUSE", f"volumes cannot be mounted: {reason}", advice)]


def check_gpu(root: Path = Path("/"), rdma_device: str = "") -> list[Finding]:
    """Reports each GPU's RDMA ports and tests GPUDirect, if NVIDIA's driver is loaded.

    `root` is the directory that contains `dev`. `rdma_device` means the same as in `connect`.
    """
    if not (root / "dev/nvidiactl").exists():
        return []
    try:
        choices = gpu_ports(rdma_device)
    except Unsupported as error:
        return [note(_SUBJECT, "CUDA cannot be used", str(error))]
    found = [_describe_ports(choice) for choice in choices if choice.ports]
    for choice in choices:
        try:
            with Gpu(choice.index, staging_bytes=_STAGING_BYTES) as gpu:
                found.append(_check_direct(gpu, rdma_device))
        except Unsupported as error:
            text = "this Python environment cannot move GPU memory"
            found.append(note(f"{_SUBJECT} {choice.index}", text, str(error)))
    return sorted(found, key=lambda it: (len(it.subject), it.subject))


def _describe_ports(choice: GpuPorts) -> Finding:
    ports = ", ".join(f"{port[0]}:{port[1]}" for port in choice.ports)
    node = "" if choice.numa_node is None else f" on NUMA node {choice.numa_node}"
    number = "" if choice.host_number is None else f" (number {choice.host_number} in a map)"
    text = f"{choice.pci_address}{number}{node} prefers {ports} ({choice.reason})"
    return fine(f"{_SUBJECT} {choice.index}", text)


def _check_direct(gpu: Gpu, rdma_device: str) -> Finding:
    subject = f"{_SUBJECT} {gpu.index}"
    try:
        works = f"GPUDirect RDMA works through {gpu.check_direct(rdma_device)}"
    except Unsupported as error:
        return note(subject, "GPU memory is staged through pinned host memory", str(error))
    if failures := gpu.direct_failures(rdma_device):
        return note(
            subject, f"{works}, except on {', '.join(failures)}", "; ".join(failures.values())
        )
    return fine(subject, works)
