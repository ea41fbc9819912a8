"""The settings of one mount."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from holdfast_gateways.fuse.ownership import Ownership
from holdfast_gateways.runtime.metrics import MetricsEndpoint
from holdfast_kvstore.objects.limits import MOUNT_MEMORY_BYTES


@dataclass(frozen=True, slots=True)
class MountConfig:
    """What to mount, and how."""

    prefix: str
    """The directory of the volume that becomes the root: empty, or with a final "/"."""
    mount_point: Path
    read_only: bool
    allow_other: bool
    lock_lease_s: float
    metrics: MetricsEndpoint
    write_back: bool = False
    memory_bytes: int = MOUNT_MEMORY_BYTES
    name_cache_s: float = 0.0
    ownership: Ownership = field(default_factory=Ownership)
    replaces: bool = False
    """Whether this process takes over an existing mount at `mount_point`."""
    handover_socket: Path | None = None
    """The path of a Unix socket through which a successor in another network namespace connects."""
    label: str = ""
    """A text that is appended to the source in the kernel's mount table."""
