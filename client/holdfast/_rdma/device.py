"""One RDMA device of this machine: its registrations of host and GPU memory, and its counters."""

from __future__ import annotations

import contextlib
import errno
import os
from pathlib import Path
from threading import Lock
from typing import Any

from holdfast._memory.cuda_driver import exported_dma_buf
from holdfast._rdma.verbs import Verbs, borrow_domain, open_channel
from holdfast.errors import Unsupported
from holdfast_native import RdmaDomain, RdmaRegistration

COMPLETIONS_MAX = 32_767
"""The size of a device's completion queue, which up to 682 queue pairs share."""
_BATCH = 64
_opening = Lock()
"""Held during `open_channel`, which compares the open descriptors before and after its call."""
PEER_MEMORY_MODULE = Path("/sys/module/nvidia_peermem")
_NO_SUPPORT = "the kernel (Linux 5.12 or later) or the NIC's driver does not support it"
_BAR_FULL = "check that the GPU's BAR1 is as large as the memory (`nvidia-smi -q`)"
_DMA_BUF_CAUSES: dict[int | None, str] = {
    errno.ENOSYS: "libibverbs is older than rdma-core 34",
    errno.EOPNOTSUPP: _NO_SUPPORT,
    errno.EPROTONOSUPPORT: _NO_SUPPORT,
    errno.ENOMEM: _BAR_FULL,
}


def _free_lock_in_child() -> None:
    global _opening
    _opening = Lock()


os.register_at_fork(after_in_child=_free_lock_in_child)


class Device:
    """An open RDMA device. Only the driver's thread uses it, except to register memory."""

    def __init__(self, verbs: Verbs, name: str, number: int) -> None:
        """Opens the device. Raises Unsupported or a pyverbs error."""
        self.name = name
        self.number = number
        self.context = verbs.device.Context(name=name)
        attributes = self.context.query_device()
        self.reads_max = max(1, min(attributes.max_qp_rd_atom, attributes.max_qp_init_rd_atom, 16))
        self.region_bytes_max: int = attributes.max_mr_size
        self.domain = verbs.pd.PD(self.context)
        self._borrowed = borrow_domain(verbs, self.context, self.domain)
        self.event_descriptor = self._borrowed.event_descriptor
        with _opening:
            self._channel, self.descriptor = open_channel(verbs, self.context)
        self._completions_max = min(COMPLETIONS_MAX, attributes.max_cqe)
        self.completions = verbs.cq.CQ(self.context, self._completions_max, None, self._channel, 0)
        self._reserved = 0
        self.completions.req_notify()

    def reserve(self, completions: int) -> bool:
        """Reserves completion queue entries, or returns False if the queue could then overflow and
        lose completions."""
        if self._reserved + completions > self._completions_max:
            return False
        self._reserved += completions
        return True

    def give_back(self, completions: int) -> None:
        self._reserved -= completions

    def register(self, address: int, nbytes: int, *, readonly: bool) -> RdmaRegistration:
        """Registers host memory for data nodes to access. It releases the GIL. Raises OSError."""
        return self._borrowed.register(address, nbytes, readonly)

    def register_gpu_memory(
        self, address: int, nbytes: int, *, readonly: bool
    ) -> tuple[RdmaRegistration, str]:
        """Registers GPU memory, and also returns the mechanism used. Raises Unsupported."""
        return register_gpu_memory(self._borrowed, address, nbytes, readonly=readonly)

    def take(self) -> list[Any]:
        """Returns the new work completions. Call it when the channel's descriptor is readable."""
        events = 0
        with contextlib.suppress(Exception):  # pyverbs raises when no event is left.
            while True:
                self._channel.get_cq_event(self.completions)
                events += 1
        if events:
            self.completions.ack_events(events)
        # Re-arm before polling, so that any later completion makes the descriptor readable.
        self.completions.req_notify()
        ended: list[Any] = []
        while True:
            count, entries = self.completions.poll(_BATCH)
            ended += entries
            if count < _BATCH:
                return ended

    def take_events(self) -> list[tuple[int, str | None]]:
        """Returns each port that has failed, with the reason, or has become active, with None."""
        return self._borrowed.take_events(self.name)

    def close(self) -> None:
        """Closes the device, including the memory registrations that are still in use."""
        for part in (self._borrowed, self.completions, self._channel, self.domain, self.context):
            part.close()


def register_gpu_memory(
    domain: RdmaDomain, address: int, nbytes: int, *, readonly: bool
) -> tuple[RdmaRegistration, str]:
    """Registers GPU memory as a dma-buf, or else through nvidia-peermem.

    Returns the registration and its mechanism. Raises Unsupported with why each has failed.
    """
    try:
        with exported_dma_buf(address, nbytes) as (descriptor, offset):
            return domain.register_dma_buf(descriptor, offset, address, nbytes, readonly), "dma-buf"
    except Unsupported as error:
        dma_buf = str(error)
    except OSError as error:
        cause = _DMA_BUF_CAUSES.get(error.errno, "see the kernel's log")
        dma_buf = f"ibv_reg_dmabuf_mr failed ({error.strerror}): {cause}"
    try:
        return domain.register(address, nbytes, readonly), "nvidia-peermem"
    except OSError as error:
        raise Unsupported(
            f"dma-buf: {dma_buf}; nvidia-peermem: {_peer_memory_cause(error)}"
        ) from error


def _peer_memory_cause(error: OSError) -> str:
    if not PEER_MEMORY_MODULE.exists():
        return "the module is not loaded, and loads only with MLNX_OFED or DOCA"
    cause = (
        "the module cannot pin this memory, which may come from CUDA's virtual memory API"
        if error.errno == errno.EFAULT
        else f"raise the locked memory limit (`ulimit -l`), and {_BAR_FULL}"
    )
    return f"ibv_reg_mr failed ({error.strerror}): {cause}"
