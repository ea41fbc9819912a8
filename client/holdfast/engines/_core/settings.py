"""Settings that engine integrations share, validated once."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Literal, Self

from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    ValidationError,
    field_validator,
)

from holdfast.engines._core.hints import RETAIN_S_MAX
from holdfast.errors import ConfigInvalid, InvalidArgument
from holdfast.rdma import all_ports_of
from holdfast_kvstore.cluster.redundancy import AUTO, AUTOMATIC, Redundancy
from holdfast_kvstore.settings.config_faults import config_faults

Milliseconds = Annotated[int, Field(ge=1, le=600_000)]
RetainSeconds = Annotated[int, Field(ge=0, le=RETAIN_S_MAX)]


def _check_ports(rdma_device: str) -> str:
    try:
        all_ports_of(rdma_device)
    except InvalidArgument as error:
        raise ValueError(str(error).removeprefix("rdma_device: ")) from None
    return rdma_device


PortsOrMap = Annotated[str, AfterValidator(_check_ports)]


class EngineSettings(BaseModel):
    """The settings that every integration accepts. Unknown settings are refused."""

    model_config = ConfigDict(frozen=True, extra="forbid", hide_input_in_errors=True)

    address: str | None = None
    """The metadata nodes as `host:port`, separated by commas. The default is that of `connect`."""
    tenant: str | None = None
    """The tenant's name. The default is that of `connect`."""
    key: str | None = Field(default=None, repr=False)
    """A reference to the API key: "file:PATH" or "env:NAME". The default is that of `connect`."""
    role: str | None = None
    """Instead of a key: a role as `TENANT/NAME`. The default is that of `connect`."""
    token_file: Path | None = None
    """The OIDC token for `role`. The default is that of `connect`."""
    ca_file: Path | None = None
    """The PEM certificate of the CA that signed the metadata nodes' certificates; enables TLS."""
    transport: Literal["auto", "tcp", "shm", "rdma"] = "auto"
    """How blocks are transferred, as for `holdfast.connect`."""
    rdma_device: PortsOrMap = ""
    """The RDMA ports to use, as for `holdfast.connect`."""
    connections_per_node: int = Field(default=2, ge=1, le=16)
    """Connections to each data node."""
    space: Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")] = "kv"
    """The prefix of the names of the spaces that this engine creates."""
    redundancy: str = AUTO
    """The redundancy of new spaces, such as "single", "mirror:2" or "ec:4+2". "auto" chooses one
    that survives the loss of a node from the number of hosts."""
    ttl_s: Annotated[int, Field(ge=0, le=2**32 - 1)] = 0
    """Seconds after which blocks expire. A space that has another value is refused. With 0, the
    blocks of new spaces never expire, and any space is accepted."""
    priority: Annotated[int, Field(ge=0, le=255)] = 0
    """Blocks of higher priority are evicted later. Unless it is 0, a space that has another
    priority is refused."""
    lookup_deadline_ms: Milliseconds = 500
    """How long a lookup may take before it counts as a miss."""
    load_deadline_ms: Milliseconds = 5_000
    """How long the load of one request may take before it counts as failed."""
    save_deadline_ms: Milliseconds = 5_000
    """How long a save may take. The engine cannot reuse its blocks meanwhile."""

    @field_validator("key")
    @classmethod
    def _not_in_the_open(cls, key: str | None) -> str | None:
        if key is not None and not key.startswith(("file:", "env:")):
            raise ValueError(
                'must be "file:PATH" or "env:NAME", because engines log their settings'
            )
        return key

    @field_validator("redundancy")
    @classmethod
    def _possible(cls, redundancy: str) -> str:
        try:
            if redundancy not in AUTOMATIC:
                Redundancy.parse(redundancy)
        except InvalidArgument as error:
            raise ValueError(str(error)) from error
        return redundancy

    @property
    def space_redundancy(self) -> str | None:
        """The redundancy with which to open a space. None creates "single", and accepts any."""
        return None if self.redundancy == "single" else self.redundancy

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> Self:
        """Validates `values`. Raises ConfigInvalid, which names every invalid setting."""
        try:
            return cls.model_validate(dict(values))
        except ValidationError as error:
            raise ConfigInvalid(f"invalid engine settings: {config_faults(error)}") from None


class CheckpointSettings(EngineSettings):
    """The common settings, and those that identify the model's weights."""

    weights: Path | None = None
    """The checkpoint folder to hash. The default is the folder that the engine loaded."""
    weights_id: Annotated[str, Field(min_length=1, max_length=256)] | None = None
    """Identifies the weights, including a draft model's, instead of a hash. The operator guarantees
    that equal ids mean equal weights. Use it for checkpoints that are not in a folder.
    """
    share_after_reset: bool = True
    """Whether workers hash the weights in their memory, to find out whether a reset or a call has
    changed them. If False, the engine shares nothing from such an event until it restarts.
    """
    harmless_calls: tuple[str, ...] = ()
    """Methods of a vLLM worker extension that the operator guarantees never to change weights."""
    harmless_settings: tuple[str, ...] = ()
    """Engine settings that are unknown to Holdfast, but that the operator guarantees have no effect
    on the KV cache. Use the names that the warning at start-up shows."""


class HostCacheSettings(CheckpointSettings):
    """Settings of integrations that receive what an engine evicts from its host memory. They see
    only keys and bytes."""

    lora_named: bool = False
    """Whether the name and path of a LoRA adapter identify its weights. These integrations see
    nothing else of an adapter, so an engine that serves LoRA is refused without this.
    """
    start_wait_ms: Annotated[int, Field(ge=0, le=60_000)] = 2_000
    """How long the first calls wait for a space to open before they count as misses."""

    def check_adapters(self, *, serves_lora: bool) -> None:
        """Raises ConfigInvalid for an engine that serves LoRA, unless `lora_named` is set."""
        if serves_lora and not self.lora_named:
            raise ConfigInvalid(
                "this engine serves LoRA, and its blocks are identified only by the adapter's "
                "name and path: set lora_named if new weights always get a new name or path"
            )
