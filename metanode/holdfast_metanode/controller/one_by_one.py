"""Restricts a placement so that owners of durable blocks leave a group one at a time.

A node that enters a replica set copies the chunk of one node that left it. If a block is rewritten
before that, the new owner gets a chunk that another owner may also have, and copies nothing. The
departed node's chunk is then missing until it is rebuilt. Every redundancy scheme tolerates one
such loss at a time, but not several.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.cluster.cluster_map import (
    HOLE,
    ClusterMap,
    Int32Array,
    Node,
    NodeState,
    absent,
)


def one_by_one(cluster_map: ClusterMap, owners: Int32Array) -> Int32Array:
    """A copy of `owners` in which at most one node leaves each group that can hand over durable
    blocks, and none where lost ones are replaced."""
    before, owners = cluster_map.owners, owners.copy()
    leaves = absent(before, owners)
    is_lost = np.array([*(node.state is NodeState.OUT for node in cluster_map.nodes), False])
    hands_over = np.array([*(node.takes_durable for node in cluster_map.nodes), False]) & ~is_lost
    later = (leaves & hands_over[before]).sum(axis=1) > ~(leaves & is_lost[before]).any(axis=1)
    # In a group that moves the others stay where they are: so there is a place left in which it is
    # noted that a lost owner had blocks of its own.
    later |= leaves.any(axis=1) & (cluster_map.previous != HOLE).any(axis=1)
    for group in np.flatnonzero(later).tolist():
        old, new = before[group].tolist(), owners[group].tolist()
        owners[group] = _step(cluster_map.nodes, old, new, hands_over)
    return owners


def _step(
    nodes: Sequence[Node], old: list[int], new: list[int], hands_over: npt.NDArray[np.bool_]
) -> list[int]:
    """The row between `old` and `new`: in the place of each node that leaves now a new one."""
    entering = [slot for slot in new if slot != HOLE and slot not in old]
    leaving = [place for place, slot in enumerate(old) if slot != HOLE and slot not in new]
    at_once = [place for place in leaving if not hands_over[old[place]]]
    row = list(old)
    for place in at_once or leaving[:1]:
        others = {nodes[slot].failure_host for slot in row if slot not in (HOLE, row[place])}
        # On a host of its own, if there is such a one.
        entering.sort(key=lambda slot: nodes[slot].failure_host in others)
        row[place] = entering.pop(0) if entering else HOLE
    return sorted(row, key=lambda slot: slot == HOLE)  # holes last, else as they are
