"""Whether arrays in GPU memory can be moved, and whether GPUDirect RDMA works."""

from __future__ import annotations

from pathlib import Path

from holdfast import Gpu
from holdfast.errors import Unsupported
from holdfast_cli.checks.finding import Finding, fine, note

_SUBJECT = "GPU"
_STAGING_BYTES = 1 << 20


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
