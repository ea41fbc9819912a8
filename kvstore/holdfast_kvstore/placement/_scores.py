"""Weighted rendezvous hashing, which ranks the nodes for a group by a hash of both.

A node's score for a group is an exponential variate of rate `weight`, and the lowest score wins. A
node of twice the weight thus wins twice as often, and adding or removing a node does not reorder
the others. Scores are reproducible only on one build of NumPy. That is enough, because only the
leader computes a table, and Raft replicates the result.
"""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.cluster.cluster_map import HOLE, Int32Array
from holdfast_kvstore.placement._domains import Domains, Int64Array
from holdfast_kvstore.placement._shares import FloatArray

_CELLS_AT_ONCE = 1 << 21
_GROUP_SALT = np.uint64(0x9E3779B97F4A7C15)
_NODE_SALT = np.uint64(0xD1B54A32D192ED03)


def _mix(values: npt.NDArray[np.uint64]) -> npt.NDArray[np.uint64]:
    """SplitMix64's finalizer: each input bit flips about half of the output bits."""
    mixed = values ^ (values >> np.uint64(30))
    mixed *= np.uint64(0xBF58476D1CE4E5B9)
    mixed ^= mixed >> np.uint64(27)
    mixed *= np.uint64(0x94D049BB133111EB)
    mixed ^= mixed >> np.uint64(31)
    return mixed


def scores(domains: Domains, groups: Int64Array, nodes: Int64Array) -> FloatArray:
    """Returns the scores for `groups` and `nodes`, broadcast together. Lower is preferred."""
    of_groups = _mix(np.atleast_1d(groups).astype(np.uint64) * _GROUP_SALT + _NODE_SALT)
    of_nodes = _mix(np.atleast_1d(domains.ids[nodes]) * _NODE_SALT + _GROUP_SALT)
    mixed = _mix(of_groups ^ of_nodes)
    uniform = ((mixed >> np.uint64(11)).astype(np.float64) + 0.5) * 2.0**-53
    found: FloatArray = -np.log(uniform) / domains.weights[nodes]
    return found


def draw(domains: Domains, group_count: int) -> Int32Array:
    """Returns int32[groups, width]: each group's best-scoring nodes that obey the domain rules."""
    rows = np.full((group_count, domains.width), HOLE, dtype=np.int32)
    nodes = np.arange(domains.node_count)
    at_once = max(1, _CELLS_AT_ONCE // domains.node_count)
    for start in range(0, group_count, at_once):
        groups = np.arange(start, min(group_count, start + at_once))
        preference = scores(domains, groups[:, None], nodes[None, :])
        for place in range(domains.width):
            kind = domains.kind_at(place)
            able = preference.copy() if domains.order_matters else preference
            for column in rows[groups, :place].T:
                able[kind[column][:, None] == kind] = np.inf
            rows[groups, place] = able.argmin(axis=1)
    return rows
