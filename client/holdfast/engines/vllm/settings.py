"""The settings in `kv_connector_extra_config`."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from holdfast.engines._core.hints import RETAIN_S_MAX
from holdfast.engines._core.settings import CheckpointSettings, Milliseconds, RetainSeconds
from holdfast_kvstore.cluster.redundancy import AUTO, AUTO_MIRROR


class VllmSettings(CheckpointSettings):
    """The connector's settings, in addition to the common ones."""

    load: Literal["async", "sync"] = "async"
    """Whether a request's blocks load in the background ("async") or block its first forward pass
    ("sync"). "sync" needs vLLM 0.36, one worker and a model with only full attention; other
    engines use "async".
    """
    load_policy: Literal["when_faster", "always"] = "when_faster"
    """Whether a hit is loaded always, or only if that is expected to be faster than computing."""
    save: bool = True
    """Whether blocks are stored. False makes the cache read-only."""
    session_retain_s: RetainSeconds = 300
    """Seconds for which the blocks of a request with a session id stay in the nodes' memory, unless
    its KV hints say otherwise; 0 turns that off.
    """
    retain_s_max: RetainSeconds = RETAIN_S_MAX
    """The longest retention that a request gets, in seconds; 0 retains nothing."""
    handover_wait_ms: Milliseconds = 5_000
    """How long a decoder waits for a prefill's blocks before it computes the missing ones."""
    handover_retain_s: RetainSeconds = 60
    """Seconds for which a prefill's blocks stay in the nodes' memory if no decoder loads them."""
    store_tp_size: Annotated[int, Field(ge=1, le=1024)] | None = None
    """The tensor-parallel size whose layout is used for stored blocks, so that this engine shares
    them with engines of that size. It must be a multiple of this engine's size, which is the
    default."""
    save_bytes_max: Annotated[int, Field(ge=1 << 20, le=1 << 50)] = 1 << 30
    """The most bytes that all workers together are saving at a time. Further blocks wait."""
    staging_bytes: Annotated[int, Field(ge=2 << 20, le=1 << 40)] = 512 << 20
    """The pinned host memory through which a worker copies GPU blocks, half for loads and half for
    saves. Larger transfers are split.
    """
    gpu_direct: bool = False
    """Whether NICs access the KV cache on the GPU directly (GPUDirect RDMA), if a self-test at
    startup succeeds.
    """

    @property
    def space_redundancy(self) -> str | None:
        """Avoids erasure codes with `gpu_direct`, because they are computed in host memory."""
        is_direct = self.gpu_direct and self.redundancy == AUTO
        return AUTO_MIRROR if is_direct else super().space_redundancy
