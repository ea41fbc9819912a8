"""Keeps tenants away from metadata that has forgotten changes, or may have."""

from __future__ import annotations

import asyncio

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_kvstore.errors import Unavailable
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.recovery import KEY_CHOICE, awaits_operator, recovery_of

_INTERVAL_S = 0.25


class TenantGate:
    """Decides whether a member may serve tenants and other sites.

    A member that starts with a log cannot tell whether its disk is an old image. The data nodes
    can, so it serves only after the leader has had its chance to hear them, once in its lifetime.
    """

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._is_vetted = member.host.guard.is_empty
        self._led_since_ms: int | None = None
        self._open_as_of = -1
        """The value of `cluster_changes` when the member was last found to serve."""

    async def run(self) -> None:
        """Returns once the data nodes have been heard, also if no tenant calls."""
        while not self._has_heard_nodes():  # noqa: ASYNC110 (no event marks the passing of time)
            await asyncio.sleep(_INTERVAL_S)

    def _has_heard_nodes(self) -> bool:
        if self._is_vetted:
            return True
        member = self._member
        if member.host.role_status.leader is None:
            self._led_since_ms = None
            return False
        now_ms = member.clock.monotonic_ms()
        if self._led_since_ms is None:
            self._led_since_ms = now_ms
        with member.machine.view() as view:
            nodes = view.map().nodes if view.bootstrapped() else ()
        # A node that is down in an old image may be running now. Only the leader hears nodes, so a
        # follower waits for as long as the leader may take.
        awaited = (it for it in nodes if it.state is not NodeState.OUT)
        has_waited = now_ms - self._led_since_ms > member.config.nodes.down_after_ms
        self._is_vetted = has_waited or all(member.detector.heard_from(it.id) for it in awaited)
        return self._is_vetted

    def check(self) -> None:
        """Raises Unavailable or NotLeader unless the member may serve."""
        member = self._member
        if self._open_as_of == (changes := member.machine.cluster_changes):
            return
        with member.machine.view() as view:
            record = recovery_of(view.reader)
        if awaits_operator(record) and record.cause:
            raise Unavailable(
                f"the metadata is an old image ({record.cause}), so the cluster serves nobody "
                "until an operator has chosen a state: see `holdfast status`"
            )
        if awaits_operator(record):
            raise Unavailable(
                f"the metadata was restored, so its keys are off: an operator must {KEY_CHOICE}"
            )
        if not self._has_heard_nodes():
            member.require_leader()
            raise Unavailable("the metadata node has just started, and first hears the data nodes")
        self._open_as_of = changes
