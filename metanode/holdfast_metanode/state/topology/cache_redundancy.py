"""Chooses the redundancy of a cache space from the size of the cluster."""

from __future__ import annotations

from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_kvstore.cluster.redundancy import AUTO, AUTO_MIRROR, SINGLE, Redundancy
from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.policies import LIMITS
from holdfast_metanode.state.topology.requirements import hosts_of, placed_on

_CHOICES = {
    AUTO: ("ec:6+2", "ec:5+2", "ec:4+2", "ec:4+1", "ec:3+1", "ec:2+1", "mirror:2"),
    AUTO_MIRROR: ("mirror:2",),
}
"""The schemes of each automatic redundancy, the widest first. Decision 52 gives the reasons."""


def cache_redundancy(cluster_map: ClusterMap, automatic: str = AUTO) -> Redundancy:
    """Returns the widest scheme that has a host for each owner. Raises InvalidArgument.

    Nodes that are down count, so that an outage does not weaken a new space. If all nodes are on
    one host, each counts as a host, because one process can still fail alone.
    """
    if automatic not in _CHOICES:
        raise InvalidArgument(f'an automatic redundancy is "{AUTO}" or "{AUTO_MIRROR}"')
    nodes = [node for node in placed_on(cluster_map) if node.owns]
    hosts = len(hosts_of(nodes))
    most = min(hosts if hosts > 1 else len(nodes), LIMITS.places_max // cluster_map.group_count)
    schemes = map(Redundancy.parse, _CHOICES[automatic])
    return next((scheme for scheme in schemes if scheme.owners <= most), SINGLE)
