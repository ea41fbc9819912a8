"""Builds the report of usage and hits that this node sends with its heartbeats."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Mapping
from typing import Any

from holdfast_datanode.cluster.traffic import node_counters
from holdfast_proto import meta_pb2

SPACES_REPORTED_MAX = 1024
"""The most spaces whose usage a heartbeat carries. Tenants' totals still include all spaces."""
USAGE_ROWS_PER_HEARTBEAT = 256
"""The limit on the average number of usage rows (one per tenant or space) in a heartbeat. A node
with more rows leaves them out of some heartbeats. Otherwise the leader would receive nodes x
tenants rows twice a second."""


def load_of(stats: Mapping[str, Any], *, durable_only: bool = False) -> dict[str, Any]:
    """Returns the native node's statistics, with memory and flash combined as one store.

    Blocks in memory are also on flash, so sizes are those of the larger tier, not sums. A read from
    flash counts as a hit of the node, although memory counted a miss. Flash that is `durable_only`
    is reported only as durable capacity.
    """
    load = dict(stats)
    if not durable_only:
        for name in ("capacity_bytes", "used_bytes", "blocks"):
            load[name] = max(stats.get(name, 0), stats.get(f"flash_{name}", 0))
    from_flash = stats.get("flash_hits", 0)
    load["hits"] = stats.get("hits", 0) + from_flash
    load["corrupt"] = stats.get("corrupt", 0) + stats.get("flash_corrupt", 0)
    load["misses"] = max(0, stats.get("misses", 0) - from_flash)
    counters = node_counters(stats)
    load["bytes_in"], load["bytes_out"] = counters["written_bytes"], counters["read_bytes"]
    return load | _durable_load(stats)


def tenant_loads(stats: Mapping[str, Any]) -> list[meta_pb2.TenantLoad]:
    """The memory and flash use of each tenant that has blocks on this node."""
    memory: Counter[int] = Counter(stats.get("tenants", {}))
    flash: Counter[int] = Counter()
    for tenant, _, flash_bytes in stats.get("spaces", {}).values():
        flash[tenant] += flash_bytes
    return [
        meta_pb2.TenantLoad(
            tenant_number=tenant, memory_bytes=memory[tenant], flash_bytes=flash[tenant]
        )
        for tenant in memory + flash
    ]


def space_loads(stats: Mapping[str, Any]) -> list[meta_pb2.SpaceLoad]:
    """The memory and flash use of this node's largest spaces."""
    used = [(space, *usage[1:]) for space, usage in stats.get("spaces", {}).items()]
    return [
        meta_pb2.SpaceLoad(space_number=space, memory_bytes=memory, flash_bytes=flash)
        for space, memory, flash in heapq.nlargest(
            SPACES_REPORTED_MAX, used, key=lambda usage: usage[1] + usage[2]
        )
    ]


def _durable_load(stats: Mapping[str, Any]) -> dict[str, int]:
    capacity_bytes = stats.get("flash_durable_capacity_bytes", 0)
    if not capacity_bytes:
        return {}
    # A durable block must also fit into one arena extent, as it passes through memory.
    extent_bytes = stats["capacity_bytes"] // stats["extents"]
    return {
        "durable_used_bytes": stats["flash_durable_used_bytes"],
        "durable_capacity_bytes": capacity_bytes,
        "durable_block_bytes_max": min(stats["flash_block_bytes_max"], extent_bytes),
    }
