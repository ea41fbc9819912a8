"""Adds and removes metadata members and transfers leadership."""

from __future__ import annotations

from pydantic import TypeAdapter, ValidationError

from holdfast_kvstore.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    QuotaExceeded,
    Unavailable,
)
from holdfast_kvstore.upgrade import older_release
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.config import PeerAddress
from holdfast_metanode.state.view import StateView
from holdfast_metanode.upgrade.rules import is_too_old
from holdfast_native import RaftConfiguration
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta

MEMBERS_MAX = 9
"""The limit on voters and learners together. More would only slow down commits."""
_ADDRESS: TypeAdapter[str] = TypeAdapter(PeerAddress)


async def add_member(member: MemberContext, request: meta.MemberRequest) -> None:
    """Registers a member's address and adds it as a learner, to be promoted once it has caught up.

    For an existing member, only the address is updated. A member that an operator adds becomes a
    learner only when it runs and asks to join, so that an absent member never counts for a
    majority. Raises InvalidArgument for a malformed address, QuotaExceeded, or an error of
    `RegisterMember`.
    """
    _check_address(request.address)
    if request.level_max and is_too_old(request.level_max):
        raise older_release(f"metadata node {request.id}")
    with await member.confirmed_view() as view:
        present = _present(view)
        supported = {known.id: known.level_max for known in view.members()}
        # Only the member itself can state its feature level. An operator's request has none.
        level_max = request.level_max or supported.get(request.id, view.cluster().level)
    if request.id not in present and len(present) >= MEMBERS_MAX:
        raise QuotaExceeded(
            f"cannot add the member: the cluster has reached the limit of {MEMBERS_MAX} metadata "
            "members; remove one first"
        )
    command = records.Command(
        register_member=records.RegisterMember(
            id=request.id, address=request.address, level_max=level_max
        )
    )
    await member.proposer.propose(command)
    if request.id not in present and request.level_max:
        await member.proposer.change_members(("add_learner", request.id))


def rejoin_index(member: MemberContext, member_id: int) -> int:
    """Returns the log index that a rejoining member's fetched state must reach, or 0 if the cluster
    does not rely on that member's log.

    Call it after `add_member`. The rejoining member has no log and ignores Raft messages, so a
    majority of the others has committed the entry of `add_member`. All entries that the member
    acknowledged before it lost its log precede that entry. No candidate that it voted for back then
    can still win.
    """
    applied = member.machine.applied()
    configuration = RaftConfiguration.decode(applied.configuration)
    votes = member_id in (*configuration.voters, *configuration.voters_outgoing)
    progress = member.host.status.progress
    has_stored = any(it.member_id == member_id and it.matched for it in progress)
    return applied.index if votes or has_stored else 0


def _check_address(address: str) -> None:
    try:
        _ADDRESS.validate_python(address)
    except ValidationError:
        raise InvalidArgument(
            f"address {address!r} is not of the form host:port with a port of 1 to 65535: use the "
            "address at which the other members reach it"
        ) from None


def _present(view: StateView) -> set[int]:
    """Returns the committed members. The Raft host's status can be a tick behind."""
    configuration = RaftConfiguration.decode(view.applied().configuration)
    return {*configuration.voters, *configuration.learners}


async def remove_member(member: MemberContext, member_id: int) -> None:
    """Removes a member permanently. The call is safe to repeat.

    Raises NotFound for an id that never was a member, and FailedPrecondition for the leader, which
    must transfer its leadership first.
    """
    with await member.confirmed_view() as view:
        is_present = member_id in _present(view)
        is_registered = member_id in [known.id for known in view.members()]
        is_former = view.is_former_member(member_id)
    if is_present:
        if member_id == member.host.role_status.leader:
            raise FailedPrecondition(
                f"cannot remove member {member_id}: it is the leader; transfer leadership to "
                "another member first"
            )
        await member.proposer.change_members(("remove", member_id))
    elif is_former:
        return
    elif not is_registered:
        raise NotFound(f"member {member_id} is not in the cluster")
    # An earlier attempt may have removed the member from Raft but left its record. The feature
    # level could then never rise above the one in that record.
    await member.proposer.propose(records.Command(forget_member=records.ForgetMember(id=member_id)))


async def transfer_leader(member: MemberContext, member_id: int) -> None:
    """Transfers leadership to `member_id`, and returns once this member has stepped down.

    Raises FailedPrecondition if the target is not a voter, and Unavailable if it does not take over
    in time because it is down or lags.
    """
    if member_id == member.host.role_status.leader:
        return
    if member_id not in member.host.status.configuration.voters:
        raise FailedPrecondition(
            f"cannot transfer leadership to member {member_id}: it is not a voting member"
        )
    # A transfer is not a Raft command, so an empty command carries its audit record.
    await member.proposer.propose(records.Command(append_audit=records.AppendAudit()))
    raft = member.config.raft
    try_s = raft.tick_ms * raft.election_ticks / 1000
    for _ in range(max(1, round(raft.command_deadline_ms / 1000 / try_s) - 1)):
        # Raft gives up after an election timeout when the member has not caught up by then.
        await member.proposer.transfer_leader(member_id)
        if await member.proposer.wait_for_step_down(try_s):
            return
    raise Unavailable(
        f"leadership transfer to member {member_id} timed out: check that it is running and try "
        "again"
    )
