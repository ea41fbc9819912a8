"""What the machine offers: io_uring and direct I/O for flash, a disciplined clock, FUSE, a GPU."""

from __future__ import annotations

import ctypes
import errno
import os
import tempfile
from pathlib import Path

from holdfast import Gpu
from holdfast.errors import Unsupported
from holdfast_cli.checks.finding import Finding, fine, note
from holdfast_gateways.fuse.mount_points import missing_requirement
from holdfast_kvstore.policies import TIMES

_IO_URING_SETUP = 425
"""Number of the system call on every architecture (since Linux 5.1)."""
_PARAMS_BYTES = 120
_UNSYNCHRONISED = 0x40
_TIMEX_BYTES = 208
_STATUS_OFFSET = 40
"""Of `status` in struct timex with 64-bit longs."""
_CLOCK_ERROR = 5
_SUBJECT = "GPU"
_STAGING_BYTES = 1 << 20


def check_io_uring() -> list[Finding]:
    """Whether the kernel lets this process use io_uring."""
    library = ctypes.CDLL(None, use_errno=True)
    parameters = ctypes.create_string_buffer(_PARAMS_BYTES)
    descriptor = library.syscall(_IO_URING_SETUP, 1, parameters)
    if descriptor >= 0:
        os.close(descriptor)
        return [fine("io_uring", "usable")]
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
    """Whether a data node's flash file in `folder` would pass the page cache by."""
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
    """Asks the kernel whether something keeps its clock in step: credentials carry the time."""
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
    """Checks whether this user can mount. That is only a note, because nothing else needs FUSE."""
    if (missing := missing_requirement()) is None:
        return [fine("FUSE", "volumes can be mounted")]
    reason, advice = missing
    return [note("FUSE", f"volumes cannot be mounted: {reason}", advice)]


def check_gpu(root: Path = Path("/")) -> list[Finding]:
    """Tests the first GPU, if NVIDIA's driver is there. root: where `dev` lies."""
    if not (root / "dev/nvidiactl").exists():
        return []
    try:
        gpu = Gpu(0, staging_bytes=_STAGING_BYTES)
    except Unsupported as error:
        return [note(_SUBJECT, "this Python environment cannot move GPU memory", str(error))]
    with gpu:
        try:
            return [fine(_SUBJECT, f"GPUDirect RDMA reaches GPU 0 through {gpu.check_direct()}")]
        except Unsupported as error:
            return [note(_SUBJECT, "GPU memory is staged through pinned host memory", str(error))]
