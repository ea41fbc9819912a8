"""Computes from a cluster map which groups a node must serve, keep and backfill."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, Node, NodeState
from holdfast_kvstore.policies import LIMITS


def bitmap(groups: npt.NDArray[np.bool_]) -> bytes:
    """bool[group_count] as the native node wants it: bit g of byte g // 8."""
    return np.packbits(groups, bitorder="little").tobytes()


@dataclass(frozen=True, slots=True)
class Source:
    """Where blocks of some groups come from, and in which place this node owns those groups."""

    peer: int
    """Id of the previous owner."""
    place: int = 0
    """0: this node is those groups' first owner. It keeps blocks of more copies than its place."""
    owners: int = 0
    """Of blocks that are cut, with so many owners: the peer left the row to this node. 0: of whole
    blocks."""


@dataclass(frozen=True)
class Assignment:
    """What a map asks of a node that it names (or not: then nothing is owned and all is kept)."""

    epoch: int
    group_count: int
    owned: bytes
    """Bitmaps of groups that this node owns, one for each place, the first place first."""
    kept: bytes | None
    """Bitmap of groups whose blocks it may hold; None: drop nothing now."""
    pending: frozenset[int] = frozenset()
    """Groups that this node owns and whose previous owners are not empty yet."""
    moves: dict[Source, frozenset[int]] = field(default_factory=dict)
    """Groups of `pending` by the other node that may still hold them."""
    peers: dict[int, Node] = field(default_factory=dict)
    """The nodes that `moves` names."""
    entered: bytes = b""
    """Bitmap of the groups of `pending` that this node did not own before."""
    groups_first: int = 0
    """How many groups it owns first; operators call these its groups."""
    space_last: int = 0
    """Highest number of the spaces that `kept` was made for. One that was created since may have
    more owners, and blocks here before its news: they are not to be dropped by it."""


def assignment_of(
    node_id: int,
    map_: ClusterMap,
    owners_max: int,
    cut_owners: Collection[int] = (),
    space_last: int = 0,
    owners_needed: int | None = None,
) -> Assignment:
    """What `map_` asks of the node `node_id` where no space has more owners than `owners_max`.

    `cut_owners`: how many owners the spaces have whose blocks are cut. What an owner holds beyond
    the places of all spaces is asked for by nobody, and not told of deletions.
    `owners_needed`: the most owners of the spaces that exist now, if that is below `owners_max`.
    A node that is out keeps what it has: it may be back soon, and what it then owns is not
    fetched again. One that drains keeps a group until it is no longer named as its previous owner.
    """
    slots = {node.id: slot for slot, node in enumerate(map_.nodes)}
    slot = slots.get(node_id)
    if slot is None:
        nothing = bitmap(np.zeros(map_.group_count, dtype=np.bool_))
        return Assignment(map_.epoch, map_.group_count, owned=nothing, kept=None)
    mine = map_.owners == slot
    owned = mine.any(axis=1)
    kept = mine[:, :owners_max].any(axis=1) | (map_.previous == slot).any(axis=1)
    if map_.durable:
        # A row with a hole has nobody who took over: what is here of it may be all that there is.
        kept |= (map_.owners[:, : owners_needed or owners_max] == HOLE).any(axis=1)
    is_out = map_.nodes[slot].state is NodeState.OUT
    pending = np.flatnonzero(owned & (map_.previous != HOLE).any(axis=1)).tolist()
    was_mine = (map_.previous == slot).any(axis=1)
    entered = owned & (map_.previous != HOLE).any(axis=1) & ~was_mine
    if map_.durable:
        # What was put here since this node entered must outlive its restart. Blocks that were
        # deleted while it was away have tombstones on other nodes.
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
    """Who left the row for `node`; HOLE for nobody. All are one space's first places of a group.

    A node that was among `previous` has its chunks already.

    Each owner of an erasure-coded block holds a different chunk, so the source must be a node
    that left the replica set, never one that stays. It is the previous owner at the same replica
    index. If that node only moved to another index, the search continues there, until it finds a
    node that left. Two new owners of one group never get the same source.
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
