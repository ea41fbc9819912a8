"""Decides whether the data can do without a data node."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, Int32Array, Node
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_metanode.state.hot_records import SpaceCounts
from holdfast_metanode.state.topology.requirements import hosts_of, placed_on
from holdfast_metanode.state.view import ARCHIVE_TENANT, StateView


class Scheme(NamedTuple):
    """How some spaces store their blocks."""

    redundancy: Redundancy
    write_quorum: int
    """0 for cache spaces."""

    @property
    def needs_all_owners(self) -> bool:
        """Whether writes fail while one owner is down."""
        return self.write_quorum == self.redundancy.owners


_IGNORED = Scheme(Redundancy(1), 0)
"""A `single` cache expects losses, so it holds no node in service."""


class Schemes:
    """Follows the schemes in use. The audit archive is left out: it adapts to the cluster."""

    def __init__(self) -> None:
        self._spaces = SpaceCounts(_scheme_of)

    def of(self, view: StateView) -> list[Scheme]:
        return sorted(set(self._spaces.kinds(view)) - {_IGNORED}, key=str)


def _scheme_of(spec: SpaceSpec) -> Scheme:
    is_archive = spec.tenant_number == ARCHIVE_TENANT
    return _IGNORED if is_archive else Scheme(spec.redundancy, spec.write_quorum)


def is_readable_without(
    map_: ClusterMap, node: Node, away: Collection[int], scheme: Scheme
) -> bool:
    """Returns whether the node's groups keep enough chunks without it and the nodes in `away`. The
    chunks of a moving group are with its previous owners."""
    holders = np.where(map_.previous != HOLE, map_.previous, map_.owners)
    return _fewest_left(map_, holders[:, : scheme.redundancy.owners], node, away) >= (
        scheme.redundancy.data
    )


def is_writable_without(
    map_: ClusterMap, node: Node, away: Collection[int], scheme: Scheme
) -> bool:
    """Returns whether the node's groups keep their write quorum."""
    owners = map_.owners[:, : scheme.redundancy.owners]
    return _fewest_left(map_, owners, node, away) >= scheme.write_quorum


def _fewest_left(map_: ClusterMap, rows: Int32Array, node: Node, away: Collection[int]) -> int:
    is_left = np.array([*(it.id != node.id and it.id not in away for it in map_.nodes), False])
    own = rows[(rows == map_.slot_of(node.id)).any(axis=1)]
    return int(is_left[own].sum(axis=1).min(initial=map_.width))


def is_replaceable(map_: ClusterMap, node: Node, away: Collection[int], scheme: Scheme) -> bool:
    """Returns whether the other nodes are enough to own all groups, on as many hosts as now."""
    rest = [it for it in placed_on(map_) if it.owns and it.id != node.id and it.id not in away]
    hosts = min(scheme.redundancy.owners, len(hosts_of([*rest, node])))
    return len(rest) >= scheme.redundancy.owners and len(hosts_of(rest)) >= hosts
