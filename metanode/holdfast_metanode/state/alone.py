"""Lets a recovered state continue with a single member, separate from its former cluster."""

from __future__ import annotations

from dataclasses import replace

from holdfast_kvstore.cluster.map_codec import encode_map
from holdfast_metanode.state import history, recovery, tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.view import MapCache
from holdfast_metanode.store.interface import APPLIED, Store
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from holdfast_native import RaftConfiguration
from holdfast_proto import command_pb2 as records

# The lost members may have advanced beyond this state, and issued further numbers. These gaps skip
# such numbers, so that data nodes and clients never see one number with two meanings.
EPOCHS_SKIPPED = 1 << 20
"""The gap in map epochs and in view versions. Data nodes ignore any that are not newer."""
TERMS_SKIPPED = 1 << 20
TENANTS_SKIPPED = 1 << 10
SPACES_SKIPPED = 1 << 10
NODES_SKIPPED = 1 << 10


def continue_alone(store: Store, member_id: int, term: int, now_ms: int) -> None:
    """Makes `member_id` the only member, as if by one more log entry in a new term.

    `term` is the highest that this member has seen. All others become former members. The cluster
    enters recovery mode, which needs this release's feature level.
    """
    with store.write() as writer:
        change = Change(writer, MapCache(), 0)
        position = change.applied()
        known = RaftConfiguration.decode(position.configuration)
        others = {*known.voters, *known.voters_outgoing, *known.learners, *known.learners_next}
        others |= {member.id for member in change.members()}
        for other in sorted(others - {member_id}):
            change.retire_member(other)
        writer.delete(tables.u64_key(tables.FORMER_MEMBERS, member_id))
        enter_recovery(change, now_ms, LEVEL_MAX)
        moved = records.AppliedRecord(
            index=position.index + 1,
            term=term + TERMS_SKIPPED,
            configuration=RaftConfiguration([member_id]).encode(),
        )
        writer.put(APPLIED, moved.SerializeToString())


def enter_recovery(change: Change, now_ms: int, level: int, cause: str = "") -> None:
    """Enters recovery mode, in which the cluster first waits for its data nodes. It also skips the
    epochs and ids that may have been issued after this state."""
    cluster, writer = change.cluster(), change.writer
    cluster.level = level
    change.put_cluster(cluster)
    if change.rules().detects_rollbacks:
        history.start_history(writer)
    record = recovery.recovery_of(change.reader)
    # Keep the first recovery's values: while the cluster waits, no data node sees its epoch.
    if not record.awaits_nodes:
        record.map_epoch, record.state_of_ms = change.epoch(), change.counters().now_ms
    record.restored_at_ms, record.is_recovering, record.awaits_nodes = now_ms, True, True
    record.cause, record.is_accepted = cause, False
    recovery.put_recovery(writer, record)
    counters = change.counters()
    counters.view_version += EPOCHS_SKIPPED
    counters.tenant_last += TENANTS_SKIPPED
    counters.space_last += SPACES_SKIPPED
    counters.node_last += NODES_SKIPPED
    change.put_counters(counters)
    epoch = change.epoch() + EPOCHS_SKIPPED
    writer.put(tables.MAP, encode_map(replace(change.map(), epoch=epoch, level=level)))
    writer.put(tables.EPOCH, epoch.to_bytes(8, "big"))
