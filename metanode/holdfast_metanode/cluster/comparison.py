"""Compares this member's state with the others', and reports the damage that members have met."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress

from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.repair import RepairNeededError, note_diverged
from holdfast_metanode.raft.channels import Channels
from holdfast_metanode.upgrade.rules import LEVEL_MAX, is_own_level
from holdfast_proto.recovery_pb2 import StateQuery, StateReport

DAMAGED = "metadata_damaged"
DIVERGED = "metadata_diverged"
REPAIRED = "metadata_repaired"
_PEER_REPAIRED = "metadata_peer_repaired"
_METHOD = "/holdfast.v1.Raft/CompareState"
_INTERVAL_S = 10
_CALL_DEADLINE_S = 3.0
_CATCH_UP_POLLS_MAX = 20
_POLL_S = 0.05
_REPAIR_SHOWN_MS = 86_400_000
_CHECK_HARDWARE = "check the disk and the memory of that machine"


async def report_state(member: MemberContext, request: StateQuery) -> StateReport:
    """Answers a peer's query. A peer of another release gets no fingerprint of the state, because
    it may encode the same rows differently."""
    for _ in range(_CATCH_UP_POLLS_MAX):
        if member.host.role_status.applied >= request.index:
            break
        await asyncio.sleep(_POLL_S)
    fingerprints = dict(member.machine.fingerprints.copy())
    return StateReport(
        fingerprint=fingerprints.get(request.index) if is_own_level(request.level_max) else None,
        repair=next((it.found for it in member.problems.current() if it.check == REPAIRED), ""),
        jobs=member.jobs.report(),
    )


def report_damage(member: MemberContext, damage: str) -> None:
    """Reports that the store is damaged and that there is no other member to repair it from."""
    member.problems.report(
        DAMAGED,
        f"the metadata store is damaged, and there is no other member to repair it from: {damage}",
        "restore the newest backup with `holdfast backup restore`",
        is_urgent=True,
    )


class Comparison:
    """Periodically compares this member's state with that of the other voters. `repaired` describes
    the repair that this member made before it started, if any."""

    def __init__(self, member: MemberContext, channels: Channels, repaired: str) -> None:
        self._member = member
        self._channels = channels
        self._started_ms = member.clock.monotonic_ms()
        if repaired:
            found = f"member {member.config.member.id} has repaired itself: {repaired}"
            member.problems.report(REPAIRED, found, _CHECK_HARDWARE)

    async def run(self) -> None:
        """Runs until it is cancelled. Raises RepairNeededError if a majority has another state."""
        interval_s = min(_INTERVAL_S, self._member.config.raft.verify_interval_s)
        await self._member.jobs.repeat("compare_states", self._compare, interval_s)

    async def _compare(self) -> None:
        member, own_id = self._member, self._member.config.member.id
        if member.clock.monotonic_ms() - self._started_ms > _REPAIR_SHOWN_MS:
            member.problems.clear(REPAIRED)
        voters = member.host.status.configuration.voters
        index, own = member.machine.fingerprints[-1]
        query = StateQuery(index=index, level_max=LEVEL_MAX)
        others = [voter for voter in voters if voter != own_id]
        reports = await asyncio.gather(*(self._ask(other, query) for other in others))
        member.peer_jobs.clear()
        member.peer_jobs.update(zip(others, (report.jobs for report in reports), strict=True))
        repairs = "; ".join(report.repair for report in reports if report.repair)
        member.problems.update(_PEER_REPAIRED, repairs, _CHECK_HARDWARE, exists=bool(repairs))
        differing = {
            other: report.fingerprint
            for other, report in zip(others, reports, strict=True)
            if report.HasField("fingerprint") and report.fingerprint != own
        }
        if not differing:
            member.problems.clear(DIVERGED)
        elif max(Counter(differing.values()).values()) > len(voters) // 2:
            note_diverged(member.config.member.data)
            raise RepairNeededError(f"its state differed from the majority's at entry {index}")
        else:
            member.problems.report(
                DIVERGED,
                f"the metadata of member {own_id} differs from that of members {sorted(differing)}",
                "start all members, so that those outside the majority repair themselves; if no "
                "majority agrees, restore a backup",
                is_urgent=True,
            )

    async def _ask(self, member_id: int, query: StateQuery) -> StateReport:
        if (address := self._member.peer_addresses.address_of(member_id)) is not None:
            with suppress(HoldfastError):  # The peer is down.
                return await self._channels.call(
                    address, _METHOD, query, StateReport, _CALL_DEADLINE_S
                )
        return StateReport()
