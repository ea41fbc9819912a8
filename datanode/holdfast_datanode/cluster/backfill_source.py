"""Chooses the node from which a new owner backfills the chunks of erasure-coded blocks.

Each owner of such a block holds a different chunk, so the source must be a node that left the
replica set, never one that stays. It is the previous owner at the same replica index. If that node
only moved to another index, the search continues there, until it finds a node that left. Two new
owners of one group never get the same source.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_kvstore.cluster.cluster_map import HOLE


def predecessor(node: int, owners: Sequence[int], previous: Sequence[int]) -> int:
    """Who left the row for `node`; HOLE for nobody. All are one space's first places of a group.

    A node that was among `previous` has its chunks already.
    """
    if node in previous:
        return HOLE
    place = owners.index(node)
    for _ in owners:
        found = previous[place]
        if found == HOLE or found not in owners:
            return found
        place = owners.index(found)
    return HOLE
