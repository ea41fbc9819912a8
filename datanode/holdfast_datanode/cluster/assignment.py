"""Computes from a cluster map which groups a node must serve, keep and backfill."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, Node, NodeState
from holdfast_kvstore.policies import LIMITS


def bitmap(groups: npt.NDArray[np.bool_]) -> bytes:
    """Packs one flag per group for the native node: group g is bit g % 8 of byte g // 8."""
    return np.packbits(groups, bitorder="little").tobytes()


@dataclass(frozen=True, slots=True)
class Source:
    """A previous owner from which this node backfills some groups."""

    peer: int
    place: int = 0
    """This node's replica index in those groups, from 0. The node stores only the blocks of spaces
    that have more replicas than this number."""
    owners: int = 0
    """The stripe width (K + M) of the erasure-coded blocks to move, or 0 for mirrored blocks."""


@dataclass(frozen=True)
class Assignment:
    """A node's groups under one map. A node not in the map owns no group, and drops no block."""

    epoch: int
    group_count: int
    owned: bytes
    """One bitmap of owned groups for each replica index, concatenated in order."""
    kept: bytes | None
    """The bitmap of groups whose blocks the node may keep, or None to drop nothing for now."""
    pending: frozenset[int] = frozenset()
    """The owned groups that still have to be backfilled from previous owners."""
    moves: dict[Source, frozenset[int]] = field(default_factory=dict)
    """The groups of `pending`, by the previous owner that may still hold their blocks."""
    peers: dict[int, Node] = field(default_factory=dict)
    entered: bytes = b""
    """The bitmap of the groups in `pending` that this node did not own before. After a restart, the
    node drops their old blocks."""
    groups_first: int = 0
    """The number of groups of which this node is the first owner, as shown to operators."""
    space_last: int = 0
    """The highest space number that `kept` applies to. Blocks of newer spaces must not be dropped:
    such a space can have more owners, so this node can get its blocks in groups outside `kept`."""


def assignment_of(
    node_id: int,
    map_: ClusterMap,
    owners_max: int,
    cut_owners: Collection[int] = (),
    space_last: int = 0,
    owners_needed: int | None = None,
) -> Assignment:
    """Returns the assignment of the node `node_id` under `map_`.

    `owners_max` is the largest number of owners that any space has had. Owners at higher replica
    indices get no reads or deletes. `owners_needed`, if lower, is that number for the spaces that
    exist now. `cut_owners` has the stripe widths of the erasure-coded spaces.

    A node that is out keeps its blocks, so that it need not fetch them again if it returns. A
    draining node keeps a group until it is no longer listed as the group's previous owner.
    """
    slots = {node.id: slot for slot, node in enumerate(map_.nodes)}
    slot = slots.get(node_id)
    if slot is None:
        nothing = bitmap(np.zeros(map_.group_count, dtype=np.bool_))
        return Assignment(map_.epoch, map_.group_count, owned=nothing, kept=None)
    mine = map_.owners == slot
    was_mine = (map_.previous == slot).any(axis=1)
    kept = mine[:, :owners_max].any(axis=1) | was_mine
    if map_.durable:
        # Also keep the groups with too few owners, as this node may have their only copies.
        kept |= (map_.owners[:, : owners_needed or owners_max] == HOLE).any(axis=1)
    is_out = map_.nodes[slot].state is NodeState.OUT
    moving_in = mine.any(axis=1) & (map_.previous != HOLE).any(axis=1)
    pending = np.flatnonzero(moving_in).tolist()
    entered = moving_in & ~was_mine
    if map_.durable:
        # A restart drops the blocks of the groups in `entered`. With durable spaces, that would
        # lose the writes since this node became an owner, so leave it empty. Keeping old blocks is
        # safe, because any that were deleted meanwhile have tombstones on other nodes.
        entered[:] = False
    moves = _moves(map_, slot, pending, mine.argmax(axis=1), cut_owners)
    return Assignment(
        epoch=map_.epoch,
        group_count=map_.group_count,
        owned=b"".join(bitmap(mine[:, place]) for place in range(mine.shape[1])),
        kept=None if is_out else bitmap(kept),
        pending=frozenset(pending),
        entered=bitmap(entered),
        moves=moves,
        peers={source.peer: map_.node(source.peer) for source in moves},
        groups_first=int(mine[:, 0].sum()),
        space_last=space_last,
    )


def _moves(
    map_: ClusterMap,
    slot: int,
    pending: list[int],
    places: npt.NDArray[np.int64],
    cut_owners: Collection[int],
) -> dict[Source, frozenset[int]]:
    found: dict[Source, set[int]] = {}
    for group in pending:
        place = int(places[group])
        owners, previous = map_.owners[group].tolist(), map_.previous[group].tolist()
        if place < LIMITS.copies_max:
            for peer in previous:
                if peer not in (HOLE, slot):
                    found.setdefault(Source(map_.nodes[peer].id, place), set()).add(group)
        for count in cut_owners:
            if place < count:
                peer = predecessor(slot, owners[:count], previous[:count])
                if peer != HOLE:
                    source = Source(map_.nodes[peer].id, owners=count)
                    found.setdefault(source, set()).add(group)
    return {source: frozenset(groups) for source, groups in found.items()}


def predecessor(node: int, owners: Sequence[int], previous: Sequence[int]) -> int:
    """Returns the previous owner whose chunks `node` takes over, or HOLE if there is none.

    The lists are a group's replica set for one space. A node in `previous` already has its chunks.
    Each owner of an erasure-coded block holds a different chunk, so the source must be a node that
    left the replica set, never one that stays. It is the previous owner at the same replica index.
    If that node only moved to another index, the search continues there, until it finds a node that
    left. Two new owners of one group never get the same source.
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
