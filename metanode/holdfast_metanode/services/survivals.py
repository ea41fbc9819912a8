"""Computes the current fault tolerance of each redundancy, as the services report it."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.survival import survival_of
from holdfast_metanode.state.hot_records import SpaceCounts
from holdfast_metanode.state.namespace.former_pools import former_spaces
from holdfast_metanode.state.view import StateView
from holdfast_proto import meta_pb2 as meta


def survival_info(
    cluster_map: ClusterMap, redundancy: Redundancy, lacking: frozenset[int] = frozenset()
) -> meta.Survival:
    """Returns the fault tolerance of one redundancy. The nodes in `lacking` are rebuilding."""
    found = survival_of(cluster_map, redundancy, lacking)
    return meta.Survival(
        redundancy=str(redundancy),
        owners=redundancy.owners,
        failures=redundancy.failures,
        placed=found.placed,
        hosts=found.hosts,
        hosts_now=found.hosts_now,
        racks=found.racks,
        racks_now=found.racks_now,
        groups_lost=found.groups_lost,
    )


class Survivals:
    """Caches the fault tolerance of every redundancy in use, until the cluster changes."""

    def __init__(self) -> None:
        self._version = (-1, frozenset[int](), frozenset[int]())
        self._found: list[meta.Survival] = []
        self._redundancies = SpaceCounts(lambda spec: spec.redundancy)

    def of(self, view: StateView, nodes: Iterable[meta.NodeInfo]) -> list[meta.Survival]:
        """Returns one entry per redundancy, by name. Raises Unavailable before bootstrap."""
        lacking = frozenset(node.id for node in nodes if node.load.chunks_to_rebuild)
        former = former_spaces(view.reader)
        version = (view.counters().view_version, lacking, former)
        if version != self._version:
            cluster_map = view.map()
            used = self._redundancies.kinds(view, without=former)
            self._found = [
                survival_info(cluster_map, each, lacking) for each in sorted(used, key=str)
            ]
            self._version = version
        return self._found
