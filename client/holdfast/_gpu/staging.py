"""Pinned host memory that stages blocks between the network and a GPU."""

from __future__ import annotations

import bisect

from holdfast._gpu.cuda_device import BLOCKS_MAX, CudaDevice
from holdfast._memory.region import Region
from holdfast._rdma.topology import Topology
from holdfast.errors import Unavailable, Unsupported

CLOSE_S = 10.0
"""How long closing a region waits for the calls that still use it."""
_ALIGN_BYTES = 256
_PIECES_AT_ONCE = 4
"""The number of pieces that fit in staging memory. One is copied while others use the network."""


def slot_bytes_of(block_bytes: int) -> int:
    """Returns the size of a staging slot: `block_bytes`, rounded up to the kernel's alignment."""
    return -(-block_bytes // _ALIGN_BYTES) * _ALIGN_BYTES


class Staging:
    """The staging memory for either gets or puts, on the GPU's NUMA node. It allocates ranges by
    first fit, and is not thread-safe."""

    def __init__(self, device: CudaDevice, nbytes: int) -> None:
        """Raises Unsupported if the memory cannot be allocated or pinned."""
        self.nbytes = nbytes
        self._device = device
        self._taken: list[tuple[int, int]] = []
        """The start and end of each range in use, sorted."""
        try:
            # Allocated, not merely registered, so that data nodes on this host can map it.
            self.region = Region.allocated(
                nbytes, 1, CLOSE_S, Topology().numa_node_of(device.index)
            )
        except Unavailable as error:
            raise Unsupported(f"staging_bytes exceeds the available memory: {error}") from error
        try:
            self.address = device.pin(self.region._native.address, nbytes)
            """The address of the memory, as the GPU sees it."""
        except BaseException:
            self.region.close()
            raise

    def piece_blocks(self, block_bytes: int) -> int:
        """Returns how many blocks one piece moves. Raises Unsupported if not even one fits."""
        slot_bytes = slot_bytes_of(block_bytes)
        if slot_bytes > self.nbytes:
            raise Unsupported(
                f"a staging buffer of {self.nbytes} bytes in each direction is too small for a "
                f"block of {block_bytes} bytes: set staging_bytes to "
                f"{2 * _PIECES_AT_ONCE * slot_bytes} or more"
            )
        return max(1, min(BLOCKS_MAX, self.nbytes // slot_bytes // _PIECES_AT_ONCE))

    def take(self, nbytes: int, *, is_early: bool) -> int | None:
        """Reserves a range and returns its offset, or None if there is no room at present.

        `is_early` means that the caller's stream is still busy, so the range may stay reserved for
        long. Such ranges must lie in the first half of the memory, which leaves the second half for
        other calls.
        """
        offset = 0
        for start, end in self._taken:
            if start - offset >= nbytes:
                break
            offset = end
        if offset + nbytes > (self.nbytes // 2 if is_early else self.nbytes):
            return None
        bisect.insort(self._taken, (offset, offset + nbytes))
        return offset

    def give_back(self, offset: int) -> None:
        del self._taken[bisect.bisect_left(self._taken, (offset, 0))]

    def close(self) -> None:
        """Releases the memory. Raises DeadlineExceeded if calls still use it."""
        self._device.unpin(self.region._native.address)
        self.region.close()
