"""Connects to a local cluster and opens a space as an engine with given settings would."""

from __future__ import annotations

import holdfast
from holdfast._limits import CONNECT_S_MAX
from holdfast.engines._core.settings import EngineSettings


def connect_as_engine(local: holdfast.LocalCluster, settings: EngineSettings) -> holdfast.Cluster:
    """Returns a client with the engine's transport, connections and deadlines."""
    # On a busy machine that was given longer deadlines, a slow node must not count as failed.
    connect_s = max(holdfast.Timeouts().connect_s, settings.lookup_deadline_ms / 1000)
    timeouts = holdfast.Timeouts(
        get_s=settings.load_deadline_ms / 1000,
        put_s=settings.save_deadline_ms / 1000,
        connect_s=min(connect_s, CONNECT_S_MAX),
    )
    return local.connect(
        transport=settings.transport,
        connections_per_node=settings.connections_per_node,
        timeouts=timeouts,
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
