"""The calls by which members compare their logs, and an operator lets a new cluster form."""

from __future__ import annotations

from typing import Any

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.survey import hear
from holdfast_metanode.raft.guard import has_entries
from holdfast_proto import members_pb2 as pb
from holdfast_proto.members_pb2_grpc import MembersServicer


class MembersService(MembersServicer):
    """Serves surveys and bootstrap requests, for callers that have the cluster secret."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member

    @not_audited
    async def Survey(self, request: pb.MemberReport, context: Any) -> pb.MemberReport:
        member = self._member
        with member.machine.view() as view:
            if view.is_former_member(request.id):
                raise FailedPrecondition(f"member {request.id} was removed")
        hear(member, request)
        report = member.host.guard.report(request.id)
        report.vitals.CopyFrom(member.vitals.read())
        report.gateways.extend(member.roster.known.values())
        return report

    @audited()
    async def Bootstrap(self, request: pb.BootstrapRequest, context: Any) -> pb.BootstrapReply:
        guard, config = self._member.host.guard, self._member.config
        if has_entries(guard.report()) or guard.has_met_entries:
            raise FailedPrecondition(
                "cannot form a new cluster: a metadata node has the log of an existing one; start "
                "the other nodes, or see `holdfast member recover`"
            )
        if not config.cluster.initial_members:
            raise FailedPrecondition(
                f"cannot form a new cluster: member {config.member.id} is not one of its "
                "`cluster.initial_members`; pass the address of one that is"
            )
        guard.is_told_to_bootstrap = True
        return pb.BootstrapReply()
