"""Connects to a local cluster and opens a space as an engine with given settings would."""

from __future__ import annotations

import holdfast
from holdfast.engines._core.settings import EngineSettings


def connect_as_engine(local: holdfast.LocalCluster, settings: EngineSettings) -> holdfast.Cluster:
    """Returns a client with the engine's transport, connections and deadlines."""
    return local.connect(
        transport=settings.transport,
        connections_per_node=settings.connections_per_node,
        timeouts=holdfast.Timeouts(
            get_s=settings.load_deadline_ms / 1000, put_s=settings.save_deadline_ms / 1000
        ),
    )


def engine_space(
    cluster: holdfast.Cluster, settings: EngineSettings, name: str, block_bytes: int
) -> holdfast.Space:
    """Opens or creates a space with the engine's redundancy, time to live and priority."""
    return cluster.space(
        name,
        block_bytes=block_bytes,
        redundancy=settings.space_redundancy,
        ttl=settings.ttl_s,
        priority=settings.priority,
        create=True,
    )
