"""Shared memory that is sealed against shrinking, so that a data node can map it safely."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import logging
import mmap
import os
import weakref

from holdfast.errors import InvalidArgument, Unavailable
from holdfast_kvstore.runtime import memfd
from holdfast_kvstore.runtime.memory_room import room_for_memory
from holdfast_kvstore.runtime.numa import prefer_for_range

_LOG = logging.getLogger("holdfast")
_MADV_POPULATE_WRITE = 23  # Added in Linux 5.14. The `mmap` module lacks the constant.
_POPULATE_BYTES = 64 << 20
"""The most bytes to prefault per call. `mmap.madvise` blocks other Python threads meanwhile."""


class SealedMemory:
    """A memfd of fixed size, mapped and by default prefaulted.

    The seals forbid shrinking and growing, so another process that maps the file never finds a page
    missing, even after the owner exits. Without F_SEAL_SHRINK, a truncation would raise SIGBUS.
    """

    def __init__(self, nbytes: int, numa_node: int | None = None, *, prefault: bool = True) -> None:
        """Raises InvalidArgument for a size below 1, Unavailable when memory is short."""
        if nbytes < 1:
            raise InvalidArgument(f"cannot allocate {nbytes} bytes: the size must be at least 1")
        _check_available(nbytes)
        self.descriptor = memfd.create("holdfast")
        self._close_descriptor = weakref.finalize(self, os.close, self.descriptor)
        try:
            os.ftruncate(self.descriptor, nbytes)
            memfd.seal_size(self.descriptor)
            self.map = mmap.mmap(self.descriptor, nbytes)
            if numa_node is not None:
                self._prefer(numa_node)
            if prefault:
                self._populate()
        except OSError as error:
            self._close_descriptor()
            raise Unavailable(
                f"failed to allocate {nbytes} bytes of shared memory ({error.strerror}): free "
                "memory, or raise the memory limit of this process (`holdfast doctor`)"
            ) from error

    def _prefer(self, numa_node: int) -> None:
        address = ctypes.addressof(ctypes.c_char.from_buffer(self.map))
        try:
            prefer_for_range(address, len(self.map), numa_node)
        except OSError as error:  # Containers often forbid the call.
            _LOG.info("memory is not placed on NUMA node %d: %s", numa_node, error)

    def _populate(self) -> None:
        with contextlib.suppress(OSError):  # The kernel may lack huge pages for shared memory.
            self.map.madvise(mmap.MADV_HUGEPAGE)
        nbytes = len(self.map)
        for start in range(0, nbytes, _POPULATE_BYTES):
            end = min(start + _POPULATE_BYTES, nbytes)
            try:
                self.map.madvise(_MADV_POPULATE_WRITE, start, end - start)
            except OSError as error:
                if error.errno != errno.EINVAL:
                    return  # The remaining pages are faulted in at first use.
                # The kernel does not know this advice, so each page is written instead.
                for page in range(start, end, mmap.PAGESIZE):
                    self.map[page] = 0

    def close(self) -> None:
        """Closes the descriptor, and the mapping unless arrays still refer to it."""
        self._close_descriptor()
        self.descriptor = -1
        with contextlib.suppress(BufferError):
            self.map.close()


def _check_available(nbytes: int) -> None:
    """Raises Unavailable if `nbytes` exceeds the free memory. The kernel would grant the
    allocation, and then kill the process when it touches the pages."""
    free_bytes = room_for_memory()
    if free_bytes is not None and nbytes > free_bytes:
        raise Unavailable(
            f"cannot allocate {nbytes} bytes of shared memory, only {max(0, free_bytes)} are "
            "available: allocate less, free memory, or raise the memory limit of this process "
            "(`holdfast doctor`)"
        )
