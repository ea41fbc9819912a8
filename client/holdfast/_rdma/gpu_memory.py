"""Registers GPU memory with an RDMA device: as a dma-buf, or else through nvidia-peermem."""

from __future__ import annotations

import errno
from pathlib import Path

from holdfast._memory.cuda_driver import exported_dma_buf
from holdfast.errors import Unsupported
from holdfast_native import RdmaDomain, RdmaRegistration

PEER_MEMORY_MODULE = Path("/sys/module/nvidia_peermem")
_NO_SUPPORT = "the kernel (Linux 5.12 or later) or the NIC's driver does not support it"
_BAR_FULL = "check that the GPU's BAR1 is as large as the memory (`nvidia-smi -q`)"
_DMA_BUF_CAUSES: dict[int | None, str] = {
    errno.ENOSYS: "libibverbs is older than rdma-core 34",
    errno.EOPNOTSUPP: _NO_SUPPORT,
    errno.EPROTONOSUPPORT: _NO_SUPPORT,
    errno.ENOMEM: _BAR_FULL,
}


def register_gpu_memory(
    domain: RdmaDomain, address: int, nbytes: int, *, readonly: bool
) -> tuple[RdmaRegistration, str]:
    """Returns the registration and its mechanism. Raises Unsupported with why each has failed."""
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
