"""Tracks groups that are being rebalanced: their previous owners and their pending new owners."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, Int32Array, Node
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.policies import LIMITS
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.topology.holders import GroupHolders, keeps_holders
from holdfast_proto import command_pb2 as records


def with_node(before: ClusterMap, node: Node) -> ClusterMap:
    """Returns the next map, in which `node` replaces the node of the same id."""
    nodes = list(before.nodes)
    nodes[before.slot_of(node.id)] = node
    return replace(before, epoch=before.epoch + 1, nodes=tuple(nodes))


def widened(before: ClusterMap, width: int) -> ClusterMap:
    """Returns the next map with `width` owners per group. The added positions are holes."""
    more = ((0, 0), (0, width - before.width))
    return replace(
        before,
        epoch=before.epoch + 1,
        owners=np.pad(before.owners, more, constant_values=HOLE),
        previous=np.pad(before.previous, more, constant_values=HOLE),
    )


def settle(change: Change, value: ClusterMap) -> ClusterMap:
    """Ends the moves that are over, and returns `value` without their previous owners.

    A move is over if it has no pending owner or no previous owner. A node that is out counts as a
    previous owner only for durable blocks.
    """
    gone = [slot for slot in range(len(value.nodes)) if not value.may_hold(slot)]
    previous = value.previous.copy()
    if gone:
        previous[np.isin(previous, gone)] = HOLE
    done = []
    for group, move in change.moves():
        if not move.pending or not (previous[group] != HOLE).any():
            done.append(group)
    previous[done] = HOLE
    change.delete_moves(done)
    return replace(value, previous=previous)


def compacted(table: Int32Array) -> Int32Array:
    """Returns `table` with the holes of each row moved to its end."""
    order = np.argsort(table == HOLE, axis=1, kind="stable")
    return np.take_along_axis(table, order, axis=1)


def move(change: Change, before: ClusterMap, owners: Int32Array) -> ClusterMap:
    """Returns the next map with `owners`, and starts moves for the owners that gain blocks.

    An owner gains blocks if it is new or has a lower index than before. It fetches them from the
    group's old owners, or from its previous ones if a move was unfinished. Raises
    FailedPrecondition if a moving group would lose a holder of durable blocks.
    """
    if keeps_holders(before):
        return _move_durable(change, before, owners)
    previous = before.previous.copy()
    after_epoch = before.epoch + 1
    changed = np.flatnonzero((owners != before.owners).any(axis=1))
    for group in changed.tolist():
        old, new = before.owners[group].tolist(), owners[group].tolist()
        earlier = change.move(group)
        gained = _gained(before, old, new)
        present = {before.nodes[slot].id for slot in _nodes(new)}
        waiting = [] if earlier is None else list(earlier.pending)
        pending = [*gained, *(i for i in waiting if i in present and i not in gained)]
        kept = before.previous[group].tolist()
        row = previous_row(before, group, new, waiting) if gained else kept
        previous[group] = HOLE
        if _has_source(before, row, pending):
            previous[group, : len(row)] = row
            since = after_epoch if gained or earlier is None else earlier.since_epoch
            change.put_move(group, records.MoveRecord(since_epoch=since, pending=pending))
        elif earlier is not None:
            change.delete_moves([group])
    return settle(change, replace(before, epoch=after_epoch, owners=owners, previous=previous))


def _move_durable(change: Change, before: ClusterMap, owners: Int32Array) -> ClusterMap:
    previous = before.previous.copy()
    after_epoch = before.epoch + 1
    moves: dict[int, records.MoveRecord] = {}
    for group in np.flatnonzero((owners != before.owners).any(axis=1)).tolist():
        new, earlier = owners[group].tolist(), change.move(group)
        holders = GroupHolders.of(before, group, earlier)
        row = holders.previous_after(new)
        if row is None:
            raise FailedPrecondition(
                f"cannot change the owners of group {group} until its rebalancing has finished: "
                "the cluster map could not record all nodes that hold its durable blocks"
            )
        pending = [before.nodes[slot].id for slot in holders.pending_after(new)]
        previous[group] = row if _has_source(before, row, pending) else HOLE
        moves[group] = records.MoveRecord(since_epoch=after_epoch, pending=pending)
        if earlier is not None:
            moves[group].holders.extend(_holder_records(before, holders.ranks))
            moves[group].recalled.extend(earlier.recalled)
    for group, record in moves.items():
        change.put_move(group, record)
    return settle(change, replace(before, epoch=after_epoch, owners=owners, previous=previous))


def recall(change: Change, value: ClusterMap, slot: int) -> ClusterMap:
    """Returns `value` with a node as a holder of every group, from which all owners must copy.

    It is for a disk that returns after its groups have moved. Nobody knows which groups it has, and
    it may have the last copies of their blocks, which it would otherwise drop.
    """
    previous = value.previous.copy()
    for group in range(value.group_count):
        earlier = change.move(group) or records.MoveRecord()
        holders = GroupHolders.of(value, group, earlier)
        pending = [value.nodes[owner].id for owner in _nodes(holders.owners)]
        # A rank of 0 makes it a holder for every space, unless another holder needs that place.
        for rank in range(value.width):
            ranks = holders.ranks | {slot: rank}
            row = replace(holders, ranks=ranks).previous_after(holders.owners)
            if row is not None and _has_source(value, row, pending):
                previous[group] = row
                record = records.MoveRecord(
                    since_epoch=value.epoch,
                    pending=pending,
                    holders=_holder_records(value, ranks),
                    recalled=sorted({*earlier.recalled, value.nodes[slot].id}),
                )
                change.put_move(group, record)
                break
    return replace(value, previous=previous)


def restart_recalls(change: Change, value: ClusterMap, node_id: int) -> None:
    """Makes the owners copy again once a recalled node is up, as they could not ask it before."""
    for group, record in list(change.moves()):
        if node_id in record.recalled:
            record.since_epoch = value.epoch
            record.pending[:] = [node.id for node in value.owners_of(group)]
            change.put_move(group, record)


def _holder_records(value: ClusterMap, ranks: dict[int, int]) -> list[records.HolderRecord]:
    return [
        records.HolderRecord(node=value.nodes[slot].id, rank=rank)
        for slot, rank in sorted(ranks.items())
    ]


def _nodes(row: list[int]) -> list[int]:
    return [slot for slot in dict.fromkeys(row) if slot != HOLE]


def _has_source(before: ClusterMap, row: list[int], pending: list[int]) -> bool:
    """Returns whether some pending owner can fetch from a node in `row` other than itself."""
    sources = [before.nodes[slot].id for slot in _nodes(row)]
    return any(source != node_id for source in sources for node_id in pending)


def groups_to_move(value: ClusterMap) -> npt.NDArray[np.int64]:
    """Returns, for each node, the number of groups that are moving to or from it."""
    moving = (value.previous != HOLE).any(axis=1)
    rows = np.sort(np.hstack([value.previous[moving], value.owners[moving]]), axis=1)
    is_first = (np.diff(rows, axis=1, prepend=HOLE) != 0) & (rows != HOLE)
    return np.bincount(rows[is_first], minlength=len(value.nodes))


def _gained(before: ClusterMap, old: list[int], new: list[int]) -> list[int]:
    """Returns the ids of the owners in `new` that must copy blocks.

    Positions from `LIMITS.copies_max` on store only shards. An owner that fills a hole there has
    nobody to copy from, unless a node has left the group.
    """
    nobody_left = set(old) - {HOLE} <= set(new)
    found = []
    for place, slot in enumerate(new):
        if slot == HOLE or (slot in old and old.index(slot) <= place):
            continue
        fills_a_hole = slot not in old and place >= LIMITS.copies_max and old[place] == HOLE
        if not (fills_a_hole and nobody_left):
            found.append(before.nodes[slot].id)
    return found


def previous_row(
    before: ClusterMap, group: int, new: list[int], waiting: Collection[int]
) -> list[int]:
    """Returns a group's `previous` row for the owners `new`: who has each position's blocks.

    `waiting` has the ids of the owners that are still pending, whose predecessors are listed
    instead. Nodes that left the group earlier take the positions of owners that do not move.

    Each owner of an erasure-coded block holds a different chunk, so a node that enters a replica
    set must copy from the one node that it replaces. `previous` keeps the old replica set in order,
    from which every data node computes its source (`holdfast_datanode.cluster.assignment`).
    """
    old = before.owners[group].tolist()
    earlier = before.previous[group].tolist()

    def holds(slot: int) -> bool:
        return slot != HOLE and before.may_hold(slot)

    row = [
        source if source != HOLE and slot != HOLE and before.nodes[slot].id in waiting else slot
        for slot, source in zip(old, earlier, strict=True)
    ]
    row = [slot if holds(slot) else HOLE for slot in row]
    others = [s for s in dict.fromkeys((*old, *earlier)) if holds(s) and s not in {*row, *new}]
    spare = [place for place, slot in enumerate(row) if slot in (HOLE, new[place])]
    spare.sort(key=lambda place: (row[place] != HOLE, -place))
    for place, slot in zip(spare, others, strict=False):
        row[place] = slot
    return row
