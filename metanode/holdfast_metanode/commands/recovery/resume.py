"""Lets a restored state serve again, with the data nodes' placement and with fresh identifiers."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap
from holdfast_kvstore.cluster.map_codec import decode_map
from holdfast_metanode.commands.recovery.pools import adopt_pools, renumber_pools
from holdfast_metanode.commands.sites.returns import skip_versions
from holdfast_metanode.commands.spaces.fitted import add_all_fitted_spaces
from holdfast_metanode.state import alone, backups, recovery, tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.change_log import skip_positions
from holdfast_metanode.state.namespace.clones import postpone_expiry
from holdfast_metanode.state.streams import topics
from holdfast_metanode.state.topology.moving import settle
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.recovery_pb2 import NodeKnowledge
from holdfast_proto.streams_pb2 import TopicRecord

# A restore advances each counter by its gap, times the number of restores since the backup was
# taken. So a second restore of the same backup reuses no id that was issued after the first.
_NAMESPACE_IDS_GAP = 10**9
"""The gap in volume and layer ids. It is small, because the bits from 40 up identify the site."""
_BACKUPS_GAP = 10**6
_EPOCHS_GAP = 1 << 16
"""The epochs to skip, because clients may know maps that no data node has reported."""


def resume(change: Change, known: NodeKnowledge) -> None:
    """Resumes a restored cluster with what its data nodes report, if it is waiting for them."""
    record = recovery.recovery_of(change.reader)
    if not record.awaits_nodes:
        return
    restores = max(0, known.generation - record.generation) + 1
    placed = change.map()
    if known.map and (reported := decode_map(known.map)).epoch > record.map_epoch:
        placed = _adopt(change, reported)
    counters = change.counters()
    node_last = max((node.id for node in placed.nodes), default=0)
    counters.view_version = max(counters.view_version, known.view_version + _EPOCHS_GAP)
    counters.tenant_last = max(counters.tenant_last, known.tenant_last + alone.TENANTS_SKIPPED)
    counters.space_last = max(counters.space_last, known.space_last + alone.SPACES_SKIPPED)
    counters.node_last = max(counters.node_last, node_last + alone.NODES_SKIPPED)
    change.put_counters(counters)
    record.tenant_last = counters.tenant_last
    _mark_keys(change)
    epoch = max(change.epoch() + 1, placed.epoch)
    change.writer.put(tables.EPOCH, (epoch - 1).to_bytes(8, "big"))
    change.put_map(replace(placed, epoch=epoch))
    _skip_identifiers(change, restores, record.state_of_ms)
    if change.rules().detects_rollbacks:
        record.is_searching = True
        record.adopted_pools.extend(adopt_pools(change, known.pools))
        renumber_pools(change, frozenset(known.dropped_pools))
    if change.rules().adds_spaces_at_restore:
        add_all_fitted_spaces(change)
    record.generation += restores
    record.awaits_nodes = False
    recovery.put_recovery(change.writer, record)


def _mark_keys(change: Change) -> None:
    """Flags all access keys as restored. Their creation times cannot show which keys came from the
    backup, because clocks can go back."""
    for row, value in list(change.writer.scan(tables.ACCESS_KEYS)):
        key = records.AccessKeyRecord.FromString(value)
        key.is_restored = True
        change.writer.put(row, key.SerializeToString())


def _adopt(change: Change, reported: ClusterMap) -> ClusterMap:
    """Returns the restored map with the reported nodes and placement. Its moves start again."""
    restored = change.map()
    adopted = replace(
        restored,
        epoch=max(restored.epoch + 1, reported.epoch + _EPOCHS_GAP),
        nodes=reported.nodes,
        owners=reported.owners,
        previous=reported.previous,
    )
    change.delete_moves([group for group, _ in change.moves()])
    for group in np.flatnonzero((adopted.previous != HOLE).any(axis=1)).tolist():
        owners = [node.id for node in adopted.owners_of(group)]
        move = records.MoveRecord(since_epoch=adopted.epoch, pending=owners)
        for node in adopted.previous_of(group):
            # The rank is the lowest index that the holder had among the owners during the move. It
            # is unknown after a restore, and 0 is always safe.
            if node.id not in owners:
                move.holders.add(node=node.id, rank=0)
        change.put_move(group, move)
    return settle(change, adopted)


def _skip_identifiers(change: Change, restores: int, state_of_ms: int) -> None:
    writer, gap = change.writer, restores * recovery.POSITIONS_GAP
    last = int.from_bytes(writer.get(tables.NAMESPACE_ID_LAST) or b"", "big")
    writer.put(tables.NAMESPACE_ID_LAST, (last + restores * _NAMESPACE_IDS_GAP).to_bytes(8, "big"))
    for _, value in list(writer.scan(tables.VOLUMES)):
        volume = ns.VolumeRecord.FromString(value)
        if not volume.snapshot and not volume.is_away:
            volume.inode_last += gap
            if change.rules().has_site_identities:
                volume.revision += gap
            skip_positions(volume, gap, state_of_ms)
            postpone_expiry(volume, change.now_ms)
            catalog.put_volume(writer, volume)
    for _, value in list(writer.scan(tables.TOPICS)):
        topic = TopicRecord.FromString(value)
        ends = (topics.partition_of(writer, topic, it).end_offset for it in range(topic.partitions))
        topic.offset_floor = max(topic.offset_floor, *ends) + gap
        topics.put_topic(writer, topic)
    skip_versions(writer, gap)
    table = backups.backup_table(writer)
    table.serial += restores * _BACKUPS_GAP
    # A backup is sealed only after its state is copied, so the restored one is still unsealed.
    for backup in table.backups:
        backup.sealed = backup.sealed or table.serial
    backups.put_backup_table(writer, table)
