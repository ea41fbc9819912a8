"""When lost chunks are looked for and made anew, with a clock that the test holds."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace

import pytest

from holdfast_datanode.cluster.view import View
from holdfast_datanode.config import WorkersConfig
from holdfast_datanode.native.interface import SpaceTerms
from holdfast_datanode.workers import RebuildWorker
from holdfast_datanode.workers.forecast import Forecast
from holdfast_datanode.workers.rebuild import rebuild_budget, step_bytes
from holdfast_kvstore.cluster.cluster_map import ClusterMap, NodeState
from holdfast_kvstore.cluster.map_codec import encode_map
from holdfast_proto import meta_pb2
from tests.support.datanode.maps import cluster_map
from tests.support.fake_native_node import FakeNode, groups_in

CUT, MIRROR = 8, 9
SPACES = [
    meta_pb2.SpaceInfo(number=CUT, tenant_number=1, block_bytes=128, redundancy="ec:2+1"),
    meta_pb2.SpaceInfo(number=MIRROR, tenant_number=1, block_bytes=100, redundancy="mirror:2"),
]
CHUNK_BYTES = 1 << 20
STEPS_MAX = 10_000


@dataclass
class LosingNode:
    """Lacks `lost` chunks in groups that it looks at; makes them anew unless it is to fail."""

    lost: int = 0
    groups_at_once: int = 100
    unheard: int = 0
    fails: bool = False
    has_room: bool = True
    surveys: list[tuple[set[int], set[int], dict[int, int]]] = field(default_factory=list)
    """Of each call: groups, nodes that are up, chunks that give a block back."""
    planned: int = 0
    steps: int = 0

    def survey(
        self,
        nodes: Sequence[tuple[int, str, bool]],
        ticket: bytes,
        width: int,
        owners: memoryview,
        previous: memoryview,
        groups: bytes,
        first_group: int,
        spaces: Mapping[int, SpaceTerms],
        data_chunks: Mapping[int, int],
        leftover_after_ms: int,
        torn_after_ms: int,
        deadline_ms: int,
    ) -> tuple[int, int, int, int, int]:
        assert ticket == b"ticket" and set(spaces) == {CUT, MIRROR}
        assert owners.shape is not None and owners.shape[1] == width
        assert previous.shape == owners.shape and previous.format == owners.format
        wanted = {group for group in groups_in(groups) if group >= first_group}
        looked_at = set(sorted(wanted)[: self.groups_at_once])
        self.surveys.append((looked_at, {n for n, _, up in nodes if up}, dict(data_chunks)))
        rest = wanted - looked_at
        self.planned = self.lost
        return min(rest, default=0), self.planned, 0, self.unheard, 0

    def rebuild(
        self, ticket: bytes, bytes_max: int, deadline_ms: int
    ) -> tuple[int, int, int, int, int, int]:
        self.steps += 1
        if not self.has_room:
            left, self.planned = self.planned, 0
            return 0, 0, 0, 0, 0, left
        taken = min(self.planned, max(1, bytes_max // (2 * CHUNK_BYTES)))
        self.planned -= taken
        if self.fails:
            return self.planned, 0, 0, 0, taken, 0
        self.lost -= taken
        return self.planned, taken, taken * CHUNK_BYTES, 2 * taken * CHUNK_BYTES, 0, 0

    def catch_up(self, peer_address: str, peer_node: int, ticket: bytes, deadline_ms: int) -> int:
        raise AssertionError("that is done before the node is back")


class Rig:
    """Node 1 with its worker."""

    def __init__(self, **pace: int) -> None:
        self.now_s = 1_000.0
        self.version = 0
        self.spaces = SPACES
        self.node = LosingNode()
        self.view = View(1, FakeNode())
        self.worker = RebuildWorker(
            self.node,
            self.view,
            lambda: b"ticket",
            WorkersConfig(**pace),
            monotonic_s=lambda: self.now_s,
        )

    def show(self, map_: ClusterMap) -> None:
        self.version += 1
        self.view.apply(
            meta_pb2.NodeView(
                version=self.version, epoch=map_.epoch, map=encode_map(map_), spaces=self.spaces
            )
        )

    def work(self, for_s: float) -> None:
        """Works for so many seconds of the worker's time."""
        ends_at_s = self.now_s + for_s
        for _ in range(STEPS_MAX):
            rest_s = self.worker.work()
            if rest_s is None or self.now_s + rest_s > ends_at_s:
                self.now_s = ends_at_s
                return
            self.now_s += rest_s
        raise AssertionError(f"not done after {STEPS_MAX} steps")


@pytest.fixture
def rig() -> Rig:
    return Rig()


def test_groups_of_this_node_that_do_not_move_are_compared(rig: Rig) -> None:
    rig.work(5)
    assert rig.node.surveys == []
    states = {3: NodeState.DOWN}
    owners, previous = [[1, 2, 3], [2, 1, 3], [2, 3, 4]], [[0, 0, 0], [4, 0, 0], [0, 0, 0]]
    rig.show(cluster_map(owners, previous, states=states))
    rig.work(5)
    assert rig.node.surveys == [({0}, {1, 2, 4}, {CUT: 2})]


def test_an_owner_that_drains_is_asked_as_long_as_it_is_one(rig: Rig) -> None:
    rig.show(cluster_map([[1, 2, 3]], states={2: NodeState.DRAINING, 3: NodeState.DOWN}))
    rig.work(5)
    assert rig.node.surveys[0][1] == {1, 2, 4}


def test_a_group_whose_previous_owner_is_gone_is_compared_while_it_moves(rig: Rig) -> None:
    rig.show(cluster_map([[1, 2, 3]], [[4, 0, 0]], states={4: NodeState.OUT}))
    rig.work(5)
    assert rig.node.surveys[0][0] == {0}


def test_a_survey_goes_on_until_all_groups_were_looked_at(rig: Rig) -> None:
    rig.node.groups_at_once = 2
    rig.show(cluster_map([[1, 2, 3]] * 5))
    rig.work(5)
    assert [groups for groups, _, _ in rig.node.surveys] == [{0, 1}, {2, 3}, {4}]


def test_it_looks_again_when_the_map_changes_and_at_an_interval(rig: Rig) -> None:
    rig.show(cluster_map([[1, 2, 3]]))
    rig.work(500)
    assert len(rig.node.surveys) == 1
    rig.work(200)
    assert len(rig.node.surveys) == 2
    rig.show(cluster_map([[1, 2, 3]], epoch=2))
    rig.work(5)
    assert len(rig.node.surveys) == 3


def test_after_a_standstill_it_looks_for_what_was_put_meanwhile(rig: Rig) -> None:
    rig.show(cluster_map([[1, 2, 3]]))
    rig.work(100)
    rig.now_s += 0.5
    rig.work(3)
    assert len(rig.node.surveys) == 1, "callers have to notice that the node is back"
    rig.work(7)
    assert len(rig.node.surveys) == 2
    for _ in range(50):
        rig.now_s += 0.5
        rig.work(0.5)
    assert len(rig.node.surveys) == 2, "a node that is always late does not survey all the time"
    rig.work(60)
    assert len(rig.node.surveys) == 3


def test_what_is_missing_is_made_within_the_budget_and_looked_for_once_more() -> None:
    rig = Rig(rebuild_mib_per_s=10, rebuild_step_mib=2)
    rig.node.lost = 100
    rig.show(cluster_map([[1, 2, 3]]))
    rig.work(10)
    made = rig.worker.status()["chunks_rebuilt"]
    assert 45 <= made <= 60, "two bytes are read for each that is made"
    rig.work(20)
    assert rig.node.lost == 0
    assert len(rig.node.surveys) == 2
    assert rig.worker.status()["chunks_missing"] == 0


def test_what_cannot_be_made_is_tried_again_with_growing_pauses(rig: Rig) -> None:
    rig.node.lost, rig.node.fails = 1, True
    rig.show(cluster_map([[1, 2, 3]]))
    rig.work(400)
    assert 6 <= len(rig.node.surveys) <= 10
    rig.node.fails = False
    rig.work(600)
    assert rig.node.lost == 0


def test_a_full_node_waits_for_the_next_regular_survey(rig: Rig) -> None:
    rig.node.lost, rig.node.has_room = 7, False
    rig.show(cluster_map([[1, 2, 3]]))
    rig.work(500)
    assert (len(rig.node.surveys), rig.node.steps) == (1, 1)
    assert rig.worker.status()["chunks_without_room"] == 7


@pytest.mark.parametrize(
    ("limit", "client_share", "rest_s", "step_mib"),
    [(None, 0, 0, 16), (None, 0.125, 0.1, 1), (None, 0.5, 1, 1), (64, 0, 2, 1)],
)
def test_a_rebuild_uses_the_time_that_clients_leave(limit, client_share, rest_s, step_mib):
    config = WorkersConfig(rebuild_mib_per_s=limit)
    budget = rebuild_budget(config, lambda: 0.0, lambda: client_share)
    budget.spend(128 << 20, 0.1)
    assert budget.rest_s() == pytest.approx(rest_s)
    assert step_bytes(config, budget) == step_mib << 20


def test_the_time_remaining_follows_the_rate_of_the_present_rebuild():
    now = SimpleNamespace(s=0.0, rebuilt=500)
    forecast = Forecast(lambda: now.rebuilt, lambda: now.s)
    for now.s in (0, 100, 200):
        assert forecast.left_s(0) == 0
    now.s = 201
    assert forecast.left_s(1000) == 0
    now.s, now.rebuilt = 210, 600
    assert forecast.left_s(900) == 90
