"""Checks of a placement's balance and failure domains."""

import numpy as np
from hypothesis import Phase

from holdfast_kvstore import placement
from holdfast_kvstore.cluster.cluster_map import HOLE, Int32Array, Node

NO_SHRINKING = (Phase.explicit, Phase.reuse, Phase.generate)
"""A smaller cluster fails for other reasons; the arguments shown name the cluster by its seed."""


def check_domains(nodes: list[Node], owners: Int32Array) -> None:
    """Owners are distinct; in distinct racks, and on distinct hosts, while there are as many."""
    able = [node for node in nodes if node.owns]
    racks = np.array([hash(node.rack) for node in nodes])
    hosts = np.array([hash((node.rack, node.host or node.id)) for node in nodes])
    for kind in (racks, hosts, np.arange(len(nodes))):
        number = len({kind[slot] for slot, node in enumerate(nodes) if node.owns})
        places = min(owners.shape[1], number)
        for first in range(places):
            for second in range(first):
                assert not (kind[owners[:, first]] == kind[owners[:, second]]).any()
    assert (owners[:, : len(able)] != HOLE).all()
    assert (owners[:, len(able) :] == HOLE).all()
    assert all(nodes[slot].owns for slot in np.unique(owners[owners != HOLE]).tolist())


def check_balance(nodes: list[Node], owners: Int32Array) -> None:
    """Every node's load is within max(5 %, one group) of its share, for every prefix."""
    share = placement.shares(nodes, *owners.shape)
    off = np.abs(placement.loads(owners, len(nodes)) - share)
    assert (off <= np.maximum(0.05 * share, 1) + 1e-6).all()
