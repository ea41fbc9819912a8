"""The settings of the loader, which `--model-loader-extra-config` carries."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError

import holdfast
from holdfast.engines._core.settings import PortsOrMap
from holdfast.engines.vllm.loader.tensor_reader import READ_AHEAD_BYTES
from holdfast.errors import ConfigInvalid
from holdfast_kvstore.settings.config_faults import config_faults

WORKERS_MAX = 64


class LoaderSettings(BaseModel):
    """How the weights are read. Unknown settings are refused.

    The cluster and its key come from the environment, because vLLM reads a model's configuration
    before it looks at these settings.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", hide_input_in_errors=True)

    transport: Literal["auto", "tcp", "shm", "rdma"] = "auto"
    """How blocks are transferred, as for `holdfast.connect`."""
    rdma_device: PortsOrMap = ""
    """The RDMA ports to use, as for `holdfast.connect`."""
    connections_per_node: int = Field(default=2, ge=1, le=16)
    """Connections to each data node."""
    read_ahead_bytes: int = Field(default=READ_AHEAD_BYTES, ge=1 << 20, le=1 << 40)
    """The most bytes that a worker reads ahead of the model."""
    workers: int = Field(default=1, ge=1, le=WORKERS_MAX)
    """The number of workers on this host that load the model at the same time, and so fetch it
    together. The plugin sets it from the engine's parallelism, unless the operator has."""

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> Self:
        """Validates `values`. Raises ConfigInvalid, which names every invalid setting."""
        try:
            return cls.model_validate(values)
        except ValidationError as error:
            raise ConfigInvalid(
                f"invalid --model-loader-extra-config: {config_faults(error)}; the load format "
                f"holdfast takes {', '.join(cls.model_fields)}, and finds its cluster through "
                "HOLDFAST_ADDRESS, HOLDFAST_TENANT and HOLDFAST_KEY"
            ) from None

    def connect(self) -> holdfast.Cluster:
        return holdfast.connect(
            transport=self.transport,
            rdma_device=self.rdma_device,
            connections_per_node=self.connections_per_node,
        )
