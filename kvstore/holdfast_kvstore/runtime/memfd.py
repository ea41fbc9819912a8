"""Files in memory. Builds of Python for an old glibc, such as conda-forge's, lack these calls."""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os

_LIBC = ctypes.CDLL(None, use_errno=True)
_MFD_CLOEXEC, _MFD_ALLOW_SEALING = 1, 2
_F_ADD_SEALS = 1033
_F_SEAL_SEAL, _F_SEAL_SHRINK, _F_SEAL_GROW = 1, 2, 4
_F_SEAL_FUTURE_WRITE = 16


def create(name: str) -> int:
    """Returns the descriptor of a new, empty file. Raises OSError."""
    descriptor: int = _LIBC.memfd_create(name.encode(), _MFD_CLOEXEC | _MFD_ALLOW_SEALING)
    if descriptor < 0:
        raise OSError(number := ctypes.get_errno(), os.strerror(number))
    return descriptor


def seal_size(descriptor: int) -> None:
    """Forbids every later change of the file's size and seals."""
    fcntl.fcntl(descriptor, _F_ADD_SEALS, _F_SEAL_SHRINK | _F_SEAL_GROW | _F_SEAL_SEAL)


def has_write_seals() -> bool:
    """Returns False if the kernel does not know F_SEAL_FUTURE_WRITE, which came with Linux 5.1."""
    try:
        with os.fdopen(create("holdfast-probe")) as file:
            fcntl.fcntl(file, _F_ADD_SEALS, _F_SEAL_FUTURE_WRITE)
    except OSError as error:
        return error.errno not in (errno.EINVAL, errno.ENOSYS)
    return True
