"""What the machine offers for flash: io_uring, direct I/O."""

from __future__ import annotations

import ctypes
import errno
import os
import tempfile
from pathlib import Path

from holdfast_cli.checks.finding import Finding, fine, note

_IO_URING_SETUP = 425
"""Number of the system call on every architecture (since Linux 5.1)."""
_PARAMS_BYTES = 120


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
