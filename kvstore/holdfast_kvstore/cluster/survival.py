"""How many failures the blocks of a space survive where the cluster map places them.

The map knows where blocks are to lie and which nodes are up. It does not know whether a block
was evicted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Literal

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, Int32Array, Node, absent
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_proto import meta_pb2
from holdfast_proto.recovery_pb2 import ScanSummary

_Int64Array = npt.NDArray[np.int64]
_CELLS_AT_ONCE = 1 << 22
Health = Literal["healthy", "degraded", "lost"]


@dataclass(frozen=True, slots=True)
class Survival:
    """The least over all groups. `now`: without the nodes that are down or lack chunks."""

    placed: int
    """Owners of a block that there are, of those that its redundancy asks for."""
    hosts: int
    """Hosts that may fail, whichever they are, before a block is lost."""
    hosts_now: int
    """Further hosts that may fail now."""
    racks: int
    racks_now: int
    groups_lost: int
    """Groups with too few owners up to read their blocks now."""


def survival_of(
    map_: ClusterMap, redundancy: Redundancy, lacking: Collection[int] = ()
) -> Survival:
    """What the blocks of this redundancy survive. lacking: ids of nodes that rebuild chunks."""
    owners = map_.owners[:, : redundancy.owners]
    placed = int((owners != HOLE).sum(axis=1).min())
    is_up = np.array([node.is_asked for node in map_.nodes] + [False])
    up = np.where(is_up[owners], owners, HOLE).astype(np.int32)
    lacks = np.array([node.id in lacking for node in map_.nodes] + [False])
    whole = np.where(lacks[owners], HOLE, up).astype(np.int32)
    # An owner that replaces an absent node has nothing until its move has ended.
    replaced = map_.previous[:, : redundancy.owners]
    is_replacing = (replaced != HOLE) & ~is_up[replaced]
    whole[is_replacing & absent(owners, replaced)] = HOLE
    hosts, racks = _hosts(map_.nodes), _racks(map_.nodes)
    return Survival(
        placed=placed,
        hosts=_tolerated(hosts, owners, redundancy.data),
        hosts_now=_tolerated(hosts, whole, redundancy.data),
        racks=_tolerated(racks, owners, redundancy.data),
        racks_now=_tolerated(racks, whole, redundancy.data),
        groups_lost=int(((up != HOLE).sum(axis=1) < redundancy.data).sum()),
    )


def _hosts(nodes: tuple[Node, ...]) -> _Int64Array:
    return _numbered([node.failure_host for node in nodes])


def _racks(nodes: tuple[Node, ...]) -> _Int64Array:
    return _numbered([node.rack for node in nodes])


def _numbered(labels: list[object]) -> _Int64Array:
    """int64[nodes + 1]: a number for each label; the last one, of a hole, is -1."""
    numbers: dict[object, int] = {}
    found = [numbers.setdefault(label, len(numbers)) for label in labels]
    return np.array([*found, -1], dtype=np.int64)


def _tolerated(domain: _Int64Array, owners: Int32Array, data: int) -> int:
    """How many hosts or racks may fail, whichever, so that `data` owners of each row are left."""
    at_once = max(1, _CELLS_AT_ONCE // owners.shape[1] ** 2)
    pieces = range(0, len(owners), at_once)
    return min(_least(domain[owners[start : start + at_once]], data) for start in pieces)


def _least(domains: _Int64Array, data: int) -> int:
    present = domains >= 0
    same = (domains[:, :, None] == domains[:, None, :]) & present[:, None, :]
    # Each domain counts once, where it stands first; those that take most with them fail first.
    first = present & ~np.tril(same, -1).any(axis=2)
    losses = -np.sort(-np.where(first, same.sum(axis=2), 0), axis=1)
    spare = present.sum(axis=1) - data
    tolerated = (np.cumsum(losses, axis=1) <= spare[:, None]) & (losses > 0)
    return int(tolerated.sum(axis=1).min())


def data_health(survivals: Iterable[meta_pb2.Survival], scan: ScanSummary) -> Health:
    """The placement shows an absent node at once. Only a scan shows what is really stored."""
    if scan.lost_files:
        return "lost"
    is_short = any(
        it.hosts_now < it.hosts or it.groups_lost or it.placed < it.owners for it in survivals
    )
    return "degraded" if is_short or scan.degraded_chunks or scan.unavailable_chunks else "healthy"
