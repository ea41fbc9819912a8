"""Compares this member's clock with the others', and reports those that disagree."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_kvstore.errors import HoldfastError
from holdfast_kvstore.security.secret import verifier_time_s
from holdfast_metanode.cluster.context import Ailment, MemberContext
from holdfast_metanode.raft.channels import Channels
from holdfast_proto import clock_pb2 as pb

_METHOD = "/holdfast.v1.Clocks/ReadClock"
_CALL_DEADLINE_S = 1.0
"""The deadline for reading a peer's clock, which also bounds the error of the reading."""
_INTERVAL_S, _DOUBT_INTERVAL_S = 1.0, 0.1
_REPORTED_SKEW_MS = 5_000
_NAMED_MAX = 5
_CONFIRM = "run `holdfast clock confirm` on a machine whose clock is right"


def _skew_text(name: str, ahead_ms: int) -> str:
    side = "ahead of" if ahead_ms > 0 else "behind"
    return f"the clock of {name} is {abs(ahead_ms) // 1000} s {side} the cluster's time"


class ClockWatch:
    """Sets the cluster clock: from the leader if it responds, or else by a vote of all clocks."""

    def __init__(self, member: MemberContext, channels: Channels) -> None:
        self._member = member
        self._channels = channels
        with member.machine.view() as view:
            # Give the clock the time of the last command. If the clock then jumps far past that
            # time, it pauses deletions.
            member.clock.note_state(view.counters().now_ms)
        self._review({})

    async def run(self) -> None:
        await self._member.jobs.repeat("watch_clocks", self._step, _INTERVAL_S, at_once=True)

    async def _step(self) -> float:
        member = self._member
        with member.machine.view() as view:
            others = {each.id for each in view.members()}
        others = others or {each.id for each in member.config.cluster.initial_members}
        others.discard(member.config.member.id)
        offsets = await asyncio.gather(*map(self._ask, others))
        self._review({it: ms for it, ms in zip(others, offsets, strict=True) if ms is not None})
        self._report()
        return _DOUBT_INTERVAL_S if member.clock.is_in_doubt else _INTERVAL_S

    async def _ask(self, member_id: int) -> int | None:
        """Reads a member's clocks. Returns its cluster time minus the local boot time, if known."""
        if (address := self._member.peer_addresses.address_of(member_id)) is None:
            return None
        try:
            return await self._read(self._channels, member_id, address)
        except HoldfastError as error:
            if (peer_s := verifier_time_s(error)) is None:
                return None
        # The peer has rejected the timestamp of the signature, so sign again with the peer's time.
        with closing(self._channels.signing_at(peer_s)) as channels, suppress(HoldfastError):
            return await self._read(channels, member_id, address)
        return None

    async def _read(self, channels: Channels, member_id: int, address: str) -> int | None:
        clock, request = self._member.clock, pb.ReadClockRequest()
        began_ms = clock.machine.boot_ms()
        reading = await channels.call(address, _METHOD, request, pb.ClockReading, _CALL_DEADLINE_S)
        delay_ms = (clock.machine.boot_ms() - began_ms) // 2
        if delay_ms > _CALL_DEADLINE_S * 1000:  # This process was paused during the call.
            return None
        clock.hear(f"metadata node {member_id}", reading.boot_id, reading.machine_ms + delay_ms)
        return reading.cluster_ms - began_ms - delay_ms if reading.cluster_ms else None

    def _review(self, offsets_ms: dict[int, int]) -> None:
        member, clock = self._member, self._member.clock
        with member.machine.view() as view:
            clock.note_state(view.counters().now_ms)
            nodes = view.map().nodes if view.bootstrapped() else ()
        offset_ms = offsets_ms.get(member.host.role_status.leader or 0)
        if offset_ms is None and not clock.is_set:
            offset_ms = min(offsets_ms.values(), default=None)
        if offset_ms is not None:
            clock.follow(clock.machine.boot_ms() + offset_ms)
        else:
            present = sum(node.state is not NodeState.OUT for node in nodes)
            clock.review(len(member.peer_addresses.addresses()) + present)

    def _report(self) -> None:
        clock, problems = self._member.clock, self._member.problems
        skews = sorted(it for it in clock.skews_ms().items() if abs(it[1]) > _REPORTED_SKEW_MS)
        wrong = [Ailment(name, "clock", _skew_text(name, ms)) for name, ms in skews]
        advice = "synchronize the clocks with NTP"
        if self._member.leads():
            problems.report_each("clock_skew", wrong, advice)
        else:
            found = "; ".join(it.found for it in wrong[:_NAMED_MAX])
            problems.update("clock_skew", found, advice, exists=bool(wrong))
        found = "changes are refused until enough clocks agree on the time"
        advice = f"start the other nodes and correct their clocks, or {_CONFIRM}"
        problems.update("clock_doubt", found, advice, exists=clock.is_in_doubt, is_urgent=True)
        ahead_ms = clock.state_ahead_ms
        found = (
            f"the metadata's time is {ahead_ms // 1000} s ahead of the clocks, so nothing is "
            "deleted and new keys may count as expired"
        )
        problems.update("clock_ahead", found, _CONFIRM, exists=ahead_ms > 0, is_urgent=True)
