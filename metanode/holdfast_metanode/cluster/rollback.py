"""Notices that the metadata is older than what the data nodes have seen, and stops all deletion."""

from __future__ import annotations

import structlog

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state import history
from holdfast_metanode.state.recovery import KEY_CHOICE, awaits_operator, is_recovering, recovery_of
from holdfast_metanode.state.view import StateView
from holdfast_proto import command_pb2 as records
from holdfast_proto.members_pb2 import Witness
from holdfast_proto.recovery_pb2 import RecoveryCommand, Rollback

_LOG = structlog.get_logger("cluster")


def witness_of(member: MemberContext) -> Witness:
    """Returns the applied log position, which data nodes remember in order to detect a rollback of
    the metadata."""
    machine = member.machine
    if (found := machine.memo.get(witness_of)) is None:
        with machine.view() as view:
            found = machine.memo[witness_of] = Witness(
                cluster_id=view.cluster().cluster_id,
                generation=recovery_of(view.reader).generation,
                position=history.applied_position(view.reader),
            )
    assert isinstance(found, Witness)
    return found


async def check_witness(member: MemberContext, witness: Witness, node_id: int) -> None:
    """Enters recovery mode if a data node has seen an entry that the leader's log lacks."""
    own, seen = witness_of(member), witness.position
    is_same_term = (seen.term, seen.tag) == (own.position.term, own.position.tag)
    if not seen.index or (is_same_term and seen.index <= own.position.index):
        return
    with await member.confirmed_view() as view:
        is_lost = _is_lost(view, witness)
    if is_lost:
        cause = f"data node {node_id} has seen changes that the metadata nodes have lost"
        await begin_recovery(member, witness.generation, cause)


def _is_lost(view: StateView, witness: Witness) -> bool:
    known = history.history_of(view.reader)
    is_ahead = witness.position.index > known[-1].index
    is_own = witness.cluster_id == view.cluster().cluster_id
    return is_own and (is_ahead or not history.are_compatible(known, [witness.position]))


def may_delete_chunks(member: MemberContext, view: StateView) -> bool:
    """Returns whether the leader may send deletes under the cluster map of `view`.

    The metadata may have been rolled back, so each data node that is up must first have passed
    `check_witness`. A node that comes back later gets a newer map, and therefore refuses deletes
    that were sent under this one.
    """
    detector, cluster_map = member.detector, view.map()
    is_unheard = any(
        node.state is NodeState.UP and detector.heard_from(node.id) is None
        for node in cluster_map.nodes
    )
    is_awaited = bool(detector.awaited(cluster_map, member.clock.monotonic_ms()))
    return not (is_unheard or is_awaited or is_recovering(view.reader))


async def begin_recovery(member: MemberContext, generation: int, cause: str) -> None:
    """Enters recovery mode, unless the cluster has been recovered since `generation`."""
    with member.machine.view() as view:
        record = recovery_of(view.reader)
    if generation < record.generation or record.awaits_nodes:
        return
    step = RecoveryCommand(begin_recovery=Rollback(generation=record.generation, cause=cause))
    await member.proposer.propose(records.Command(recovery=step))
    _LOG.error("entered recovery mode, in which nothing is deleted", cause=cause)


def report_rollback(member: MemberContext) -> None:
    """Shows why the cluster has entered recovery mode by itself, and why it serves no tenant."""
    with member.machine.view() as view:
        record = recovery_of(view.reader)
    member.problems.update(
        "metadata_rolled_back",
        f"the metadata is older than it should be, so nothing is deleted: {record.cause}",
        'choose a state, as "Old disk images" in docs/operations/metadata.md describes',
        exists=record.is_recovering and bool(record.cause),
        is_urgent=True,
    )
    member.problems.update(
        "keys_off",
        "no tenant is served, because the metadata may have keys that were revoked",
        f"once this is the right state, {KEY_CHOICE}",
        exists=awaits_operator(record),
        is_urgent=True,
    )
