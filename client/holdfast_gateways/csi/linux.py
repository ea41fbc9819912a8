"""The calls of Linux 5.12 that copy a mount into another namespace. Python has none of them."""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

_LIBC = ctypes.CDLL(None, use_errno=True)
# These numbers are the same on x86-64 and aarch64.
_OPEN_TREE, _MOVE_MOUNT, _OPENAT2, _MOUNT_SETATTR = 428, 429, 437, 442
_CLONE_FS, _CLONE_NEWNS = 0x200, 0x20000
_AT_EMPTY_PATH, _OPEN_TREE_CLONE, _MOVE_EMPTY_PATHS = 0x1000, 1, 0x44
_RESOLVE_NO_SYMLINKS, _RESOLVE_BENEATH = 0x4, 0x8
_MS_PRIVATE = 1 << 18
_RESTRICTIONS = {"ro": 1, "nosuid": 2, "nodev": 4, "noexec": 8}


@contextmanager
def opened(descriptor: int) -> Iterator[int]:
    """Closes a descriptor at the end."""
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def open_beneath(directory: int, path: bytes) -> int:
    """Returns an `O_PATH` descriptor for a path below a directory. It follows no symbolic link."""
    how = struct.pack("QQQ", os.O_PATH | os.O_CLOEXEC, 0, _RESOLVE_NO_SYMLINKS | _RESOLVE_BENEATH)
    return _system_call(_OPENAT2, directory, path.lstrip(b"/") or b".", how, len(how))


def bind(source: int, target: int, namespace: int, options: Iterable[str]) -> None:
    """Mounts `source` on `target` in a mount namespace, with the restrictions among `options`.

    What is later mounted inside the copy does not propagate back.
    """
    flags = _OPEN_TREE_CLONE | _AT_EMPTY_PATH | os.O_CLOEXEC
    with opened(_system_call(_OPEN_TREE, source, b"", flags)) as copy:
        restrictions = sum(_RESTRICTIONS.get(option, 0) for option in options)
        attributes = struct.pack("QQQQ", restrictions, 0, _MS_PRIVATE, 0)
        _system_call(_MOUNT_SETATTR, copy, b"", _AT_EMPTY_PATH, attributes, len(attributes))

        def attach() -> None:
            _checked(_LIBC.unshare(_CLONE_FS))
            _checked(_LIBC.setns(namespace, _CLONE_NEWNS))
            _system_call(_MOVE_MOUNT, copy, b"", target, b"", _MOVE_EMPTY_PATHS)

        with ThreadPoolExecutor(1) as thread:  # It stays in that namespace, and so must end.
            thread.submit(attach).result()


def _system_call(*arguments: int | bytes) -> int:
    words = (ctypes.c_long(it) if isinstance(it, int) else it for it in arguments)
    return _checked(_LIBC.syscall(*words))


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
