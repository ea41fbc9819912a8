"""Settings and memory for the engine integrations."""

from __future__ import annotations

from typing import Any

import holdfast
from holdfast._memory.region import Region
from holdfast.engines._core.space_handle import CLOSE_S, SpaceHandle

PATIENT = {"lookup_deadline_ms": 20_000, "load_deadline_ms": 20_000, "save_deadline_ms": 20_000}
"""Deadlines of a machine that is busy with much else: what is stored there counts as found."""


def settings_for(cluster: holdfast.LocalCluster) -> dict[str, Any]:
    """Settings by which an integration finds `cluster` as its first tenant."""
    return {
        **PATIENT,
        "address": cluster.address,
        "tenant": cluster.tenant,
        "key": f"file:{cluster.directory / 'tenant.key'}",
    }


def region_for(handle: SpaceHandle, buffer: Any) -> Region:
    """Memory whose blocks have the size of the handle's."""
    return Region.of_buffer(buffer, handle.block_bytes, CLOSE_S)
