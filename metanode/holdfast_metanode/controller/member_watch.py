"""Reports sick metadata nodes, and hands the leadership over if this one is among them."""

from __future__ import annotations

import structlog

from holdfast_metanode.cluster.context import Ailment, MemberContext
from holdfast_metanode.store.free_space import REMEDY

_LOG = structlog.get_logger("cluster")
_INTERVAL_S = 1.0
_HAND_OVER_S = 3.0
_TEXT_OF_CAUSE = {
    "paused": "its process stands still for much of the time",
    "disk_slow": "its disk is far slower than those of the others",
    "disk_hung": "its disk does not respond",
    "disk_full": f"its disk is full: {REMEDY}",
    "unresponsive": "it does not respond, so its disk or its process hangs, or it is cut off",
}
_ADVICE = "check its machine, and take no other metadata node down; work goes around it meanwhile"


class MemberWatch:
    """Acts on the verdicts of `MemberHealth`."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._commit = 0
        """The commit index at the last step. A voter that has this entry has caught up."""

    async def run(self) -> None:
        await self._member.jobs.repeat("watch_members", self._step, _INTERVAL_S)

    async def _step(self) -> None:
        member, health, status = self._member, self._member.health, self._member.host.status
        now_ms, commit, self._commit = member.clock.monotonic_ms(), self._commit, status.commit
        health.hear(status.member_id, member.vitals.read(), now_ms)
        health.judge(status.configuration.voters, now_ms)
        if not member.leads():
            member.problems.clear_as_follower()
            return
        ailments = [self._ailment(*it) for it in sorted(health.sick.items())]
        member.problems.report_each("sick_member", ailments, _ADVICE, is_urgent=True)
        able = [it for it in status.progress if it.member_id in health.healthy]
        best = max(able, key=lambda it: it.matched, default=None)
        cause = health.sick.get(status.member_id)
        if cause and best and best.matched >= commit and health.begin_handover(now_ms):
            _LOG.warning("handing the leadership over", to=best.member_id, cause=cause)
            await member.proposer.transfer_leader(best.member_id)
            await member.proposer.wait_for_step_down(_HAND_OVER_S)

    def _ailment(self, member_id: int, cause: str) -> Ailment:
        subject = f"metadata node {member_id}"
        address = self._member.peer_addresses.address_of(member_id)
        return Ailment(subject, cause, f"{subject} at {address} is sick: {_TEXT_OF_CAUSE[cause]}")
