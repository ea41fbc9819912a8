"""Migrates a cluster to the lowest feature level that serves, and keeps callers out until then.

Each step is derived from the replicated state, so a member that crashes resumes where it was.
"""

from __future__ import annotations

import asyncio

from holdfast_kvstore.errors import HoldfastError, Unavailable
from holdfast_kvstore.upgrade import LEVEL_MIN, UPGRADE_STEPS
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.raft.requests import CheckpointWanted
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.upgrade import census
from holdfast_metanode.upgrade.rules import LEVEL_MAX, is_too_old
from holdfast_proto.command_pb2 import Command, RaiseLevel

_INTERVAL_S = 0.02
_RETRY_S = 0.25
_FIRST_EPOCH = 1
"""The epoch of a map that has not changed since the cluster was bootstrapped."""
_CHECK = "upgrade"
_ADVICE = f"{UPGRADE_STEPS}; drop one that is lost for good with `holdfast member remove`"


class Migration:
    """Raises the level, finishes the census, and takes a checkpoint of the result."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._is_needed = False
        self._checkpoint_index = 0
        self._waits_for = "the metadata node has just started: try again"
        self.has_level = asyncio.Event()
        """Set once data nodes and operators are served. Background jobs start then."""
        self.is_done = asyncio.Event()
        """Set once tenants are served too."""

    def check(self, *, is_tenant: bool) -> None:
        """Raises Unavailable or NotLeader unless a caller may be served."""
        if (gate := self.is_done if is_tenant else self.has_level).is_set():
            return
        self._look()
        if not gate.is_set():
            if not self._is_needed:
                self._member.require_leader()
            raise Unavailable(self._waits_for)

    async def run(self) -> None:
        """Returns once the migration is done."""
        member = self._member
        while not self.is_done.is_set():
            level, pause_s = self._look(), _INTERVAL_S
            try:
                if level and member.leads():
                    await self._lead()
                    pause_s = 0
                elif self._checkpoint_index and not self.is_done.is_set():
                    member.host.submit(CheckpointWanted(self._checkpoint_index))
                    pause_s = _RETRY_S
            except HoldfastError:  # The leader has changed, or a restore waits for data nodes.
                pause_s = _RETRY_S
            await asyncio.sleep(pause_s)
        member.problems.clear(_CHECK)

    async def _lead(self) -> None:
        await self._member.proposer.read_point()  # A replay passes through old levels.
        if level := self._look():
            # Each of these commands also takes a step of the census, and needs no clock.
            await self._member.proposer.propose(Command(raise_level=RaiseLevel(level=level)))

    def _look(self) -> int:
        """Opens the gates that may open. Returns the level that the leader must propose, or 0."""
        with self._member.machine.view() as view:
            if not view.bootstrapped():
                return 0
            if view.epoch() == _FIRST_EPOCH:  # All initial members of a new cluster run this build.
                return LEVEL_MAX
            if not rules_in(view.reader).serves:
                older = {it.id for it in view.members() if is_too_old(it.level_max)}
                found = f"the metadata is of feature level {view.cluster().level}"
                if others := ", ".join(map(str, sorted(older - {self._member.config.member.id}))):
                    found += f", and metadata nodes {others} must first run this release"
                self._wait(found, _ADVICE if others else "wait for the other metadata nodes")
                return 0 if older else LEVEL_MIN
            self.has_level.set()
            if not census.is_complete(view.reader):
                self._wait("the leader is counting the tenants' usage", "wait")
                return LEVEL_MIN
            if self._is_needed and not self._checkpoint_index:
                self._checkpoint_index = view.applied().index
        newest = self._member.store.newest_checkpoint()
        if (newest.index if newest else 0) < self._checkpoint_index:
            self._wait("the metadata node is taking a checkpoint", "wait, or see its log")
        else:
            self.is_done.set()
        return 0

    def _wait(self, found: str, advice: str) -> None:
        found = f"the cluster is being upgraded: {found}"
        self._is_needed, self._waits_for = True, f"{found}: {advice}"
        self._member.problems.report(_CHECK, found, advice, is_urgent=True)
