"""Computes from the cluster map how many failures the blocks of a space can survive.

The map shows where blocks belong and which nodes are up, but not whether a block was evicted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Literal

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, Int32Array, absent
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_proto import meta_pb2
from holdfast_proto.recovery_pb2 import ScanSummary

_Int64Array = npt.NDArray[np.int64]
_CELLS_AT_ONCE = 1 << 22
Health = Literal["healthy", "degraded", "lost"]


@dataclass(frozen=True, slots=True)
class Survival:
    """The fault tolerance of the placement group that is worst off. The `*_now` fields do not count
    owners that are down or are still missing chunks."""

    placed: int
    """The number of owners that the group has, up to the number that the scheme needs."""
    hosts: int
    """The number of arbitrary hosts that can fail without the loss of a block."""
    hosts_now: int
    """The number of further hosts that can fail, given the present failures."""
    racks: int
    racks_now: int
    groups_lost: int
    """The number of groups whose blocks are unreadable now, because too few owners are up."""


def survival_of(
    map_: ClusterMap, redundancy: Redundancy, lacking: Collection[int] = ()
) -> Survival:
    """Returns a scheme's fault tolerance. `lacking` lists the nodes still rebuilding chunks."""
    owners = map_.owners[:, : redundancy.owners]
    placed = int((owners != HOLE).sum(axis=1).min())
    is_up = np.array([node.is_asked for node in map_.nodes] + [False])
    up = np.where(is_up[owners], owners, HOLE).astype(np.int32)
    lacks = np.array([node.id in lacking for node in map_.nodes] + [False])
    whole = np.where(lacks[owners], HOLE, up).astype(np.int32)
    # Do not count an owner that replaces an unreachable node: it has no data until the move ends.
    replaced = map_.previous[:, : redundancy.owners]
    is_replacing = (replaced != HOLE) & ~is_up[replaced]
    whole[is_replacing & absent(owners, replaced)] = HOLE
    hosts = _numbered([node.failure_host for node in map_.nodes])
    racks = _numbered([node.rack for node in map_.nodes])
    return Survival(
        placed=placed,
        hosts=_tolerated(hosts, owners, redundancy.data),
        hosts_now=_tolerated(hosts, whole, redundancy.data),
        racks=_tolerated(racks, owners, redundancy.data),
        racks_now=_tolerated(racks, whole, redundancy.data),
        groups_lost=int(((up != HOLE).sum(axis=1) < redundancy.data).sum()),
    )


def _numbered(labels: list[object]) -> _Int64Array:
    """Numbers the distinct labels, and returns each label's number. A final -1 is appended, so that
    indexing the result with `HOLE` (-1) gives -1."""
    numbers: dict[object, int] = {}
    found = [numbers.setdefault(label, len(numbers)) for label in labels]
    return np.array([*found, -1], dtype=np.int64)


def _tolerated(domain: _Int64Array, owners: Int32Array, data: int) -> int:
    """Returns how many hosts or racks can fail, at worst, and leave every group `data` owners."""
    at_once = max(1, _CELLS_AT_ONCE // owners.shape[1] ** 2)
    pieces = range(0, len(owners), at_once)
    return min(_least(domain[owners[start : start + at_once]], data) for start in pieces)


def _least(domains: _Int64Array, data: int) -> int:
    present = domains >= 0
    same = (domains[:, :, None] == domains[:, None, :]) & present[:, None, :]
    # Count each host or rack once per group, and assume that those with the most owners fail first.
    first = present & ~np.tril(same, -1).any(axis=2)
    losses = -np.sort(-np.where(first, same.sum(axis=2), 0), axis=1)
    spare = present.sum(axis=1) - data
    tolerated = (np.cumsum(losses, axis=1) <= spare[:, None]) & (losses > 0)
    return int(tolerated.sum(axis=1).min())


def data_health(survivals: Iterable[meta_pb2.Survival], scan: ScanSummary) -> Health:
    """Returns the data's health, from the last scan and the current fault tolerance. The scan alone
    would not show a node that has failed since."""
    if scan.lost_files:
        return "lost"
    is_short = any(
        it.hosts_now < it.hosts or it.groups_lost or it.placed < it.owners for it in survivals
    )
    return "degraded" if is_short or scan.degraded_chunks or scan.unavailable_chunks else "healthy"
