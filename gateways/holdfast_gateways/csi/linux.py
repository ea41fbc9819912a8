"""Linux calls that Python lacks: testable shared locks, and the mount API of Linux 5.12."""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

_LIBC = ctypes.CDLL(None, use_errno=True)
# These numbers are the same on x86-64 and aarch64.
_OPEN_TREE, _MOVE_MOUNT, _OPENAT2, _MOUNT_SETATTR = 428, 429, 437, 442
_CLONE_FS, _CLONE_NEWNS = 0x200, 0x20000
_AT_EMPTY_PATH, _OPEN_TREE_CLONE, _MOVE_EMPTY_PATHS, _MOVE_BENEATH = 0x1000, 1, 0x44, 0x200
_RESOLVE_NO_SYMLINKS, _RESOLVE_BENEATH = 0x4, 0x8
_MS_PRIVATE, _MNT_DETACH = 1 << 18, 2
_RESTRICTIONS = {"ro": 1, "nosuid": 2, "nodev": 4, "noexec": 8}
_FLOCK = struct.Struct("hhqqi4x")
"""`struct flock`: type, whence, start, length and process id."""


@contextmanager
def opened(descriptor: int) -> Iterator[int]:
    """Yields a descriptor, and closes it when the context ends."""
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def hold(path: Path) -> int:
    """Returns a descriptor with a shared lock on a file, which it creates if necessary."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _FLOCK.pack(fcntl.F_RDLCK, 0, 0, 0, 0))
    return descriptor


def is_held(path: Path) -> bool:
    """Returns whether any process has a descriptor from `hold`, or an inherited copy of one."""
    with suppress(FileNotFoundError), path.open("rb") as file:
        held = fcntl.fcntl(file, fcntl.F_OFD_GETLK, _FLOCK.pack(fcntl.F_WRLCK, 0, 0, 0, 0))
        return bool(_FLOCK.unpack(held)[0] != fcntl.F_UNLCK)
    return False


def open_beneath(directory: int, path: bytes) -> int:
    """Returns an `O_PATH` descriptor for a path below a directory. It follows no symbolic link."""
    how = struct.pack("QQQ", os.O_PATH | os.O_CLOEXEC, 0, _RESOLVE_NO_SYMLINKS | _RESOLVE_BENEATH)
    return _system_call(_OPENAT2, directory, path.lstrip(b"/") or b".", how, len(how))


def bind(source: int, target: int, namespace: int, options: Iterable[str]) -> None:
    """Mounts `source` at `target` in a mount namespace. Restrictions in `options` are applied.

    An existing mount at `target` is replaced atomically. Before Linux 6.5, the new mount is stacked
    on top of it instead, which fails if the kernel considers the old mount's root deleted. Later
    mounts inside the new one do not propagate back to `source`.
    """
    flags = _OPEN_TREE_CLONE | _AT_EMPTY_PATH | os.O_CLOEXEC
    with opened(_system_call(_OPEN_TREE, source, b"", flags)) as copy:
        restrictions = sum(_RESTRICTIONS.get(option, 0) for option in options)
        attributes = struct.pack("QQQQ", restrictions, 0, _MS_PRIVATE, 0)
        _system_call(_MOUNT_SETATTR, copy, b"", _AT_EMPTY_PATH, attributes, len(attributes))
        # Use a temporary thread, because `_attach` never leaves the namespace that it joins.
        with ThreadPoolExecutor(1) as thread:
            thread.submit(_attach, copy, target, namespace).result()


def _attach(copy: int, target: int, namespace: int) -> None:
    with opened(os.open("/proc/self/fd", os.O_PATH)) as descriptors:
        _checked(_LIBC.unshare(_CLONE_FS))
        _checked(_LIBC.setns(namespace, _CLONE_NEWNS))
        os.fchdir(descriptors)
    try:
        _system_call(_MOVE_MOUNT, copy, b"", target, b"", _MOVE_EMPTY_PATHS | _MOVE_BENEATH)
    except OSError:
        _system_call(_MOVE_MOUNT, copy, b"", target, b"", _MOVE_EMPTY_PATHS)
    else:
        _checked(_LIBC.umount2(b"%d" % target, _MNT_DETACH))


def _system_call(*arguments: int | bytes) -> int:
    words = (ctypes.c_long(it) if isinstance(it, int) else it for it in arguments)
    return _checked(_LIBC.syscall(*words))


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
