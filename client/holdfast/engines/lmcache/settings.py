"""The settings in LMCache's `adapter_params`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Self

from pydantic import Field, model_validator

from holdfast.engines._core.settings import EngineSettings

_Text = Annotated[str, Field(max_length=256)]


class LmcacheSettings(EngineSettings):
    """The settings of one adapter. Servers share blocks only if their model settings agree."""

    kv_dtype: Annotated[str, Field(min_length=1, max_length=64)]
    """The data type of the KV cache, such as "bfloat16". It cannot be derived from the bytes."""
    weights: Path | None = None
    """The checkpoint folder, which is hashed at startup. This or `model_revision` is required."""
    model_revision: _Text = ""
    """Identifies the weights if the folder is not available, or the server has several models."""
    weights_vary: bool | None = None
    """Required: whether an engine serves LoRA adapters or changes its weights in place. LMCache's
    names show neither, so only requests with a `cache_salt` then use the cluster. Each adapter and
    each version of the weights needs a salt of its own.
    """
    layout: _Text = ""
    """Anything else that affects the bytes: the attention backend, the CPU's instruction set, or an
    uneven division into pipeline stages.
    """
    object_format: _Text | None = None
    """The version of LMCache's object layout. The default is the installed minor version. Setting
    it keeps the cache warm across an upgrade that is known to preserve the layout.
    """
    bytes_in_flight_max: Annotated[int, Field(ge=1, le=4 << 30)] = 1 << 30
    """The maximum payload in flight. Further batches wait."""
    objects_waiting_max: Annotated[int, Field(ge=1, le=1 << 20)] = 65_536
    """The maximum number of outstanding objects. A batch beyond it fails immediately."""
    max_capacity_gb: Annotated[float, Field(ge=0, le=1 << 30)] = 0
    """The capacity in GiB that LMCache's `eviction` enforces for `HoldfastAdapter`. For a
    `native_plugin`, set it next to `adapter_params` instead.
    """

    @model_validator(mode="after")
    def _identifies_weights(self) -> Self:
        if self.weights is None and not self.model_revision:
            raise ValueError(
                "set weights to the checkpoint's folder, or identify it with model_revision, "
                "because LMCache names a model only by its path"
            )
        if self.weights_vary is None:
            raise ValueError(
                "set weights_vary to true if an engine serves LoRA adapters or updates its weights "
                "in place, and to false otherwise"
            )
        return self
