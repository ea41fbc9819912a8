"""The reconciler: a round that had to wait for long blames no data node for it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from structlog.testing import capture_logs

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_kvstore.runtime.jobs import Jobs
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.failure_detector import FailureDetector
from holdfast_metanode.cluster.leadership import Leadership
from holdfast_metanode.cluster.node_reports import NodeReports
from holdfast_metanode.config import parse_config
from holdfast_metanode.controller.reconciler import Reconciler
from holdfast_metanode.raft.interfaces import RoleStatus
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from holdfast_native import RaftConfiguration
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.rig import MachineRig

ADDRESS = "127.0.0.1:7300"
WAITED_MS = 60_000


class Leader:
    """A leader in whose first round something happens while a command is on its way."""

    def __init__(
        self,
        folder: Path,
        meanwhile: Callable[[Leader], None],
        detector: FailureDetector | None = None,
        level: int = LEVEL_MAX,
    ) -> None:
        self.now_ms = 1_000
        self.term = 1
        self.learner_matched: int | None = None
        self.promoted: list[int] = []
        self.rig = MachineRig()
        self.rig.apply(raise_level=records.RaiseLevel(level=level))
        for node in [self.rig.join() for _ in range(2)]:
            up = records.SetNodeState(node=node, incarnation=1, state=meta.NODE_STATE_UP)
            self.rig.apply(set_node_state=up)
        self._meanwhile = meanwhile
        self._judged = asyncio.Event()
        members = [{"id": 1, "address": ADDRESS}]
        values: dict[str, Any] = {
            "member": {"id": 1, "data": folder},
            "cluster": {"secret": "env:NONE", "initial_members": members},
            "nodes": {"settle_ms": 0},
        }
        config = parse_config(values, "of the test")
        self.detector = detector or FailureDetector(
            config.nodes.down_after_ms, config.nodes.out_after_ms
        )
        self.member = cast(
            MemberContext,
            SimpleNamespace(
                config=config, clock=self, machine=self.rig.machine, host=self, proposer=self,
                detector=self.detector, jobs=Jobs(), reports=NodeReports(),
            ),
        )  # fmt: skip

    @property
    def role_status(self) -> RoleStatus:
        return RoleStatus("leader", 1, self.term)

    @property
    def status(self) -> Any:
        """Asked for at the end of a round."""
        self._judged.set()
        if self.learner_matched is None:
            return SimpleNamespace(configuration=RaftConfiguration([1]))
        learner = SimpleNamespace(
            member_id=2, learner=True, recently_active=True, matched=self.learner_matched
        )
        configuration = RaftConfiguration([1], learners=[2])
        return SimpleNamespace(configuration=configuration, progress=[learner], last_index=9)

    async def change_members(self, *changes: tuple[str, int]) -> None:
        """Stands in for the proposer."""
        self.promoted += [member for _, member in changes]

    def monotonic_ms(self) -> int:
        return self.now_ms

    def unix_ms(self) -> int:
        return self.rig.now_ms

    async def propose(self, command: records.Command) -> records.Result:
        """Stands in for the proposer."""
        operation = str(command.WhichOneof("operation"))
        if operation == "register_member":
            self._meanwhile(self)
        return self.rig.apply(**{operation: getattr(command, operation)})

    async def first_round(self) -> None:
        leadership = Leadership(lambda: self.role_status, self, self.detector)
        reconciling = asyncio.create_task(Reconciler(self.member, leadership, ADDRESS).run())
        await asyncio.wait_for(self._judged.wait(), 60)
        reconciling.cancel()
        await asyncio.gather(reconciling, return_exceptions=True)


def _stand_still(leader: Leader) -> None:
    leader.now_ms += WAITED_MS


def _lose_and_regain(leader: Leader) -> None:
    leader.now_ms += WAITED_MS
    leader.term += 2


@pytest.mark.parametrize("meanwhile", [_stand_still, _lose_and_regain])
def test_a_round_that_waited_for_long_calls_no_node_down(
    tmp_path: Path, meanwhile: Callable[[Leader], None]
) -> None:
    async def run() -> list[NodeState]:
        leader = Leader(tmp_path, meanwhile)
        await leader.first_round()
        return [node.state for node in leader.rig.map().nodes]

    assert asyncio.run(run()) == [NodeState.UP, NodeState.UP]


def test_no_node_is_judged_while_the_migration_refuses_its_heartbeats(tmp_path):
    async def run():
        leader = Leader(tmp_path, lambda _leader: None, FailureDetector(0, 0), level=9)
        await leader.first_round()
        return [node.state for node in leader.rig.map().nodes]

    assert asyncio.run(run()) == [NodeState.UP, NodeState.UP]


def test_that_no_node_goes_out_is_said(tmp_path: Path) -> None:
    async def run() -> list[NodeState]:
        leader = Leader(tmp_path, lambda _leader: None, FailureDetector(0, 0))
        await leader.first_round()
        return [node.state for node in leader.rig.map().nodes]

    with capture_logs() as said:
        assert asyncio.run(run()) == [NodeState.DOWN, NodeState.DOWN]
    told = [line for line in said if line["event"].endswith("not marking any of them out")]
    assert [line["nodes"] for line in told] == [(1, 2)]


@pytest.mark.parametrize(("matched", "promoted"), [(0, []), (8, [2])])
def test_a_new_member_votes_once_it_has_answered(
    tmp_path: Path, matched: int, promoted: list[int]
) -> None:
    async def run() -> list[int]:
        leader = Leader(tmp_path, lambda _leader: None)
        leader.learner_matched = matched
        await leader.first_round()
        return leader.promoted

    assert asyncio.run(run()) == promoted


class Seen:
    """Leadership looked at every 100 ms, and how long data nodes count as silent."""

    def __init__(self) -> None:
        self.now_ms = 0
        self.role_status = RoleStatus("leader", 1, term=1)
        self.detector = FailureDetector(3_000, 60_000)
        self.rig = MachineRig()
        self.node = self.rig.join()
        up = records.SetNodeState(node=self.node, incarnation=1, state=meta.NODE_STATE_UP)
        self.rig.apply(set_node_state=up)
        self.leadership = Leadership(lambda: self.role_status, self, self.detector)

    def monotonic_ms(self) -> int:
        return self.now_ms

    def unix_ms(self) -> int:
        return self.rig.now_ms

    def look_for(self, time_ms: int) -> int | None:
        for _ in range(time_ms // 100):
            self.leadership.look()
            self.now_ms += 100
        return self.leadership.look()

    def is_blamed(self) -> bool:
        return bool(self.detector.judge(self.rig.map(), self.now_ms))


def test_silence_counts_while_this_member_leads() -> None:
    seen = Seen()
    assert seen.look_for(2_900) == 1
    assert not seen.is_blamed()
    assert seen.look_for(100) == 1
    assert seen.is_blamed()


@pytest.mark.parametrize("term", [1, 3])
def test_leadership_that_was_interrupted_begins_anew(term: int) -> None:
    seen = Seen()
    seen.look_for(2_900)
    seen.role_status = RoleStatus("follower", None, term=1)
    assert seen.look_for(5_000) is None
    seen.role_status = RoleStatus("leader", 1, term)
    assert seen.look_for(2_900) == 2
    assert not seen.is_blamed()


def test_leadership_of_a_later_term_is_another_one_though_no_look_fell_between() -> None:
    seen = Seen()
    seen.look_for(2_900)
    seen.role_status = RoleStatus("leader", 1, term=3)
    assert seen.look_for(2_900) == 2
    assert not seen.is_blamed()
