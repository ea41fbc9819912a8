"""Sets up the C library's allocator for a server that handles large messages."""

from __future__ import annotations

import ctypes

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8


def keep_freed_memory() -> None:
    """Makes glibc reuse freed buffers of several MiB. Call it before threads are started.

    By default it returns them to the kernel, which then clears and maps each page again for the
    next request. That costs more than copying the data. Other C libraries are left as they are.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_ARENA_MAX, 1)  # One arena suffices: the GIL keeps threads from contending.
        mallopt(_M_MMAP_THRESHOLD, 32 << 20)
        mallopt(_M_TRIM_THRESHOLD, 256 << 20)
