"""Exchanges reports with the other voters, and acts on what `LogGuard` concludes from them."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from holdfast_kvstore.errors import HoldfastError, Unavailable
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.cluster import member_folder
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.repair import RepairNeededError
from holdfast_metanode.cluster.rollback import begin_recovery
from holdfast_metanode.raft.channels import Channels
from holdfast_proto.members_pb2 import MemberReport

_METHOD = "/holdfast.v1.Members/Survey"
_CALL_DEADLINE_S = 1.0
_INTERVAL_S = 1.0


async def ask(
    member: MemberContext, channels: Channels, address: str, member_id: int = 0
) -> MemberReport:
    """Fetches a member's report, passes it to `LogGuard` and returns it. Raises HoldfastError."""
    request = member.host.guard.report(member_id)
    request.vitals.CopyFrom(member.vitals.read())
    request.gateways.extend(member.roster.known.values() if member.leads() else ())
    report = await channels.call(address, _METHOD, request, MemberReport, _CALL_DEADLINE_S)
    hear(member, report)
    return report


def hear(member: MemberContext, report: MemberReport) -> None:
    """Takes in a member's report, which came as a request or as a response."""
    member.host.guard.hear(report)
    if report.id in member.host.status.configuration.voters:
        vitals = report.vitals if report.HasField("vitals") and not report.waits_for else None
        member.health.hear(report.id, vitals, member.clock.monotonic_ms())
    # A member that has just started may be elected next, so it takes anyone's roster.
    leader = member.host.role_status.leader
    if report.gateways and (report.id == leader or (leader is None and not member.roster.known)):
        member.roster.copy_from(report.gateways)


class Survey:
    """Polls the other voters. Raises RepairNeededError if this member's log proves outdated."""

    def __init__(self, member: MemberContext, channels: Channels) -> None:
        self._member, self._channels, self._guard = member, channels, member.host.guard
        self._stored = member_folder.encode_record(self._guard.record)
        member.roster.publish = self._poll

    async def run(self) -> None:
        await self._member.jobs.repeat("survey_members", self._step, _INTERVAL_S, at_once=True)

    async def _poll(self) -> list[MemberReport]:
        member = self._member
        voters = () if self._guard.is_held else member.host.status.configuration.voters
        others = [voter for voter in voters if voter != member.config.member.id]
        reports = await asyncio.gather(*map(self._ask, others))
        member.silent_peers.clear()
        member.silent_peers.update({*others} - {it.id for it in reports if not it.waits_for})
        return reports

    async def _step(self) -> None:
        member, guard = self._member, self._guard
        reports = await self._poll()
        await self._store_record()
        if guard.outdated:
            member_folder.note_outdated(member.config.member.data)
            raise RepairNeededError(guard.outdated)
        with member.machine.view() as view:
            for removed in [it for it in guard.forked if view.is_former_member(it)]:
                del guard.forked[removed]
        self._report_waiting([it for it in reports if it.waits_for])
        self._report_forks()
        self._report_lag()
        self._report_store()
        if guard.forked and member.leads() and member.rules().serves:
            other = min(guard.forked)
            cause = f"member {other} has committed changes that the others have lost"
            await begin_recovery(member, guard.forked[other], cause)

    async def _ask(self, member_id: int) -> MemberReport:
        if (address := self._member.peer_addresses.address_of(member_id)) is not None:
            try:
                return await ask(self._member, self._channels, address, member_id)
            except HoldfastError as error:
                # A peer that is down refuses the connection, and one that hangs lets it time out.
                if isinstance(error, Unavailable) and error.reason is not Reason.UNREACHED:
                    self._member.health.note_timeout(member_id, self._member.clock.monotonic_ms())
        return MemberReport()

    async def _store_record(self) -> None:
        self._guard.report()  # Building a report updates the guard's record.
        if (text := member_folder.encode_record(self._guard.record)) != self._stored:
            with suppress(OSError):  # A full disk is reported by its own check.
                data = self._member.config.member.data
                await asyncio.to_thread(member_folder.store_record, data, text)
                self._stored = text

    def _report_waiting(self, reports: list[MemberReport]) -> None:
        if not reports:
            self._member.problems.clear("member_empty_peer")
            return
        found = "; ".join(f"member {it.id} has no log, and does not vote" for it in reports)
        self._member.problems.report("member_empty_peer", found, reports[0].waits_for)

    def _report_store(self) -> None:
        member = self._member
        state = "is full, so writes fail" if member.is_store_full() else "will soon be full"
        advice = (
            "raise raft.state_bytes_max, or delete files, versions or abandoned consumer groups "
            "(`holdfast tenant list` shows whose they are)"
        )
        found = f"the metadata store {state}"
        member.problems.update(
            "metadata_store", found, advice, exists=member.is_store_nearly_full()
        )

    def _report_forks(self) -> None:
        problems, own_id = self._member.problems, self._member.config.member.id
        forked = sorted(self._guard.forked)
        found = (
            f"member {own_id} and members {forked} have committed different changes, because "
            "some member was started from an old disk image"
        )
        advice = 'keep all data folders, and see "Old disk images" in docs/operations/metadata.md'
        problems.update("metadata_forked", found, advice, exists=bool(forked), is_urgent=True)
        if not (foreign := self._guard.foreign):
            problems.clear("second_cluster")
        for other, cluster_id in foreign.items():
            problems.report(
                "second_cluster",
                f"member {other} of cluster {cluster_id.hex()} takes member {own_id} for its own",
                "if this member has lost its disk and begun a new cluster, stop it, move its data "
                "folder aside, and add the other members' addresses to `cluster.join`",
                is_urgent=True,
            )

    def _report_lag(self) -> None:
        host, problems = self._member.host, self._member.problems
        last, committed = host.status.last_index, self._guard.committed_index
        problems.update(
            "metadata_behind",
            f"member {host.status.member_id} cannot lead: its log ends at entry {last}, and "
            f"entry {committed} was committed",
            "start the other members; if none of them has that entry, see "
            "`holdfast member recover`",
            exists=host.role_status.leader is None and last < committed,
        )
