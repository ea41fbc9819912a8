"""Which data nodes the leader takes out of service, from the vitals of their heartbeats."""

import asyncio
from types import SimpleNamespace

import pytest

from holdfast_metanode.cluster.context import Problems
from holdfast_metanode.cluster.failure_detector import FailureDetector
from holdfast_metanode.controller.sick_nodes import SickNodes
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.moving_cluster import MovingCluster

STEP_MS, DOWN_MS, OUT_MS = 500, 3_000, 300_000
HEALTHY, QUICK = {"pause_ms": 0.1, "disk_ms": 1}, {"delay_ms": 1}
SLOW_DISK, STUTTER, HUNG = {"disk_ms": 200}, {"pause_ms": 200}, {"disk_waiting_ms": 5_000}


class Leader:
    """The real job, failure detector and state machine, on simulated time."""

    def __init__(self, nodes, *spaces):
        self.cluster = MovingCluster(
            nodes, width=min(nodes, 4), copies=2, groups=64, level=LEVEL_MAX
        )
        self.rig = self.cluster.rig
        self.rig.apply(delete_space=records.DeleteSpace(tenant_number=1, name="s"))
        for number, (redundancy, quorum) in enumerate(spaces or [("mirror:2", 1)]):
            space = records.CreateSpace(
                tenant_number=1, name=f"s{number}", block_bytes=64, redundancy=redundancy,
                storage_class="durable" if quorum else "cache", write_quorum=quorum, force=True,
            )  # fmt: skip
            self.rig.apply(create_space=space)
        self.now_ms, self.vitals, self.silent, self.delays = 1, {}, set(), {}
        self.elect()

    def elect(self):
        self.told = getattr(self, "told", set())
        self.detector, self.problems = FailureDetector(DOWN_MS, OUT_MS), Problems()
        self.detector.start(self.now_ms)
        clock = SimpleNamespace(monotonic_ms=lambda: self.now_ms)
        self.job = SickNodes(
            SimpleNamespace(
                clock=clock,
                detector=self.detector,
                machine=self.rig.machine,
                problems=self.problems,
            )
        )

    def run(self, seconds):
        """Returns the nodes that are not up afterwards."""

        async def steps():
            for _ in range(seconds * 1000 // STEP_MS):
                self.now_ms += STEP_MS
                for node in self.rig.map().nodes:
                    if node.id not in self.silent:
                        self._beat(node)
                await self.job._step()
                for it in self.detector.judge(self.rig.map(), self.now_ms):
                    state = records.SetNodeState(
                        node=it.node.id, incarnation=it.node.incarnation, state=int(it.state)
                    )
                    self.rig.apply(set_node_state=state)

        asyncio.run(steps())
        return {it.id: it.state.name for it in self.rig.map().nodes if not it.is_asked}

    def _beat(self, node):
        probes = [
            meta.Probe(
                node=it.id, incarnation=it.incarnation, **self.delays.get((node.id, it.id), QUICK)
            )
            for it in self.rig.map().nodes
            if it.id != node.id
        ]
        vitals = meta.NodeVitals(**HEALTHY | self.vitals.get(node.id, {}), probes=probes)
        request = meta.HeartbeatRequest(
            id=node.id,
            incarnation=node.incarnation,
            vitals=vitals,
            is_excluded=node.id in self.told,
        )
        self.detector.sickness.hear(request, self.now_ms)
        self.told = set(self.detector.sickness.excluded) | (self.told - {node.id})
        counts = node.id not in self.told and not request.is_excluded
        self.detector.hear(node.id, node.incarnation, meta.NodeLoad(), self.now_ms, counts=counts)

    def causes(self):
        return {it.subject: it.cause for _, it in self.problems.ailments()}

    def text(self):
        return " ".join(it.found for it in self.problems.current())


@pytest.mark.parametrize(
    ("vitals", "cause"),
    [(SLOW_DISK, "disk_slow"), (STUTTER | SLOW_DISK, "stuttering"), (HUNG, "disk_hung")],
)
def test_a_sick_node_is_named_goes_down_and_returns_once_it_is_healthy(vitals, cause):
    leader = Leader(4)
    leader.vitals[2] = vitals
    assert leader.run(20) == {2: "DOWN"}
    assert leader.causes() == {"data node 2": cause}
    leader.vitals.clear()
    assert leader.run(10) == {}
    assert leader.causes() == {}


def test_a_node_is_marked_down_only_after_its_last_lease_has_expired():
    leader = Leader(4)
    leader.vitals[2] = HUNG
    while not leader.told:
        assert leader.run(1) == {}
    assert leader.run(1) == {}
    assert leader.run(2) == {2: "DOWN"}


def test_a_node_that_stays_sick_is_marked_out():
    leader = Leader(4)
    leader.vitals[2] = SLOW_DISK
    assert leader.run(OUT_MS // 1000) == {2: "DOWN"}
    assert leader.run(20) == {2: "OUT"}


def test_a_node_is_unreachable_only_if_most_of_its_watchers_say_so():
    leader, failed = Leader(4), {"delay_ms": 1000, "error": "refused"}
    leader.delays = {(1, other): failed for other in (2, 3, 4)}
    assert leader.run(60) == {}
    leader.delays |= {(other, 1): failed for other in (2, 3, 4)}
    assert leader.run(20) == {1: "DOWN"}
    assert "cannot connect to it (refused)" in leader.text()


@pytest.mark.parametrize(
    "vitals",
    [
        dict.fromkeys((1, 2, 3, 4), SLOW_DISK | STUTTER),
        {1: {"disk_ms": 900}, **dict.fromkeys((2, 3, 4), SLOW_DISK)},
        {1: SLOW_DISK | {"moved_bytes_per_s": 1e9}},
        {1: SLOW_DISK, **{node: {"disk_ms": None} for node in (2, 3, 4)}},
        {1: {"disk_ms": 15}},
    ],
    ids=["all busy", "the busiest", "a hot node", "idle peers", "fast enough"],
)
def test_load_makes_no_node_sick(vitals):
    leader = Leader(4)
    leader.vitals = vitals
    assert leader.run(120) == {}
    assert leader.causes() == {}


@pytest.mark.parametrize(("paused_s", "cycles", "expected"), [(5, 4, True), (20, 1, False)])
def test_long_pauses_make_a_node_sick_only_if_they_recur(paused_s, cycles, expected):
    leader = Leader(4)
    leader.run(1)
    for _ in range(cycles):
        leader.silent.add(1)
        leader.run(paused_s)
        leader.silent.clear()
        leader.vitals[1] = STUTTER
        leader.run(1)
    leader.run(3)
    assert (leader.causes() == {"data node 1": "stuttering"}) is expected


def test_short_symptoms_do_not_add_up():
    leader = Leader(4)
    for _ in range(10):
        leader.vitals[1] = STUTTER
        assert leader.run(8) == {}
        leader.vitals.clear()
        assert leader.run(4) == {}


def test_a_node_that_is_slow_only_under_load_stays_out_of_service_ever_longer():
    leader, absences = Leader(4), []
    for _ in range(4):
        leader.vitals[1] = SLOW_DISK
        assert leader.run(16) == {1: "DOWN"}
        leader.vitals.clear()
        absences.append(next(seconds for seconds in range(300) if not leader.run(1)))
    assert absences[0] < 10 < absences[1] < absences[2] / 2 < absences[3] / 4


def test_a_new_leader_keeps_the_verdict():
    leader = Leader(4)
    leader.vitals[2] = SLOW_DISK
    assert leader.run(20) == {2: "DOWN"}
    leader.elect()
    assert all(leader.run(1) == {2: "DOWN"} for _ in range(20))


@pytest.mark.parametrize(
    ("space", "reason"),
    [(("mirror:2", 1), "read"), (("ec:2+2", 3), "written"), (("ec:2+1", 0), "read")],
)
def test_only_as_many_nodes_go_as_the_data_can_spare(space, reason):
    leader = Leader(6, space)
    leader.vitals = {2: STUTTER, 5: STUTTER}
    assert leader.run(60) == {2: "DOWN"}
    assert f"stays in service because data with redundancy {space[0]} could not be {reason}" in (
        leader.text()
    )


def test_a_slow_node_returns_when_another_one_dies():
    leader = Leader(4)
    leader.vitals[2] = SLOW_DISK
    assert leader.run(20) == {2: "DOWN"}
    leader.silent.add(3)
    assert leader.run(6) == {3: "DOWN"}


@pytest.mark.parametrize(
    ("space", "expected"), [(("mirror:2", 1), {}), (("mirror:3", 2), {2: "DOWN"})]
)
def test_a_slow_node_returns_while_a_restarted_one_needs_it_to_catch_up(space, expected):
    leader = Leader(4, space)
    leader.vitals[2] = SLOW_DISK
    assert leader.run(20) == {2: "DOWN"}
    leader.vitals[3] = {"is_behind": True}
    assert leader.run(3) == expected
    del leader.vitals[3]
    assert leader.run(5) == {2: "DOWN"}


def test_the_leader_knows_since_when_a_node_has_been_up():
    leader = Leader(4)
    leader.run(1)
    first = leader.rig.map().epoch
    leader.silent.add(3)
    assert leader.run(5) == {3: "DOWN"}
    assert leader.detector.up_since == dict.fromkeys((1, 2, 4), first)
    leader.silent.clear()
    assert leader.run(2) == {}
    assert leader.detector.up_since == dict.fromkeys((1, 2, 4), first) | {3: first + 2}


def test_data_without_redundancy_keeps_a_slow_node_but_not_a_hung_one():
    leader = Leader(4, ("single", 1), ("mirror:2", 1))
    leader.vitals[2] = SLOW_DISK
    assert leader.run(60) == {}
    leader.vitals[2] = HUNG
    assert leader.run(10) == {2: "DOWN"}


@pytest.mark.parametrize(("nodes", "expected"), [(4, {2: "OUT"}), (3, {})])
def test_a_slow_owner_that_every_write_needs_is_replaced_at_once_or_stays(nodes, expected):
    leader = Leader(nodes, ("mirror:3", 3))
    leader.vitals[2] = SLOW_DISK
    assert leader.run(20) == expected


def test_a_cache_keeps_serving_from_memory_beside_a_hung_disk():
    leader = Leader(4, ("mirror:2", 0))
    leader.vitals[2] = HUNG
    assert leader.run(30) == {}
    assert leader.causes() == {"data node 2": "disk_hung"}


def test_no_node_goes_while_most_disks_hang():
    leader = Leader(4)
    leader.vitals = dict.fromkeys((1, 2, 3), HUNG)
    assert leader.run(30) == {}
    assert len(leader.causes()) == 3
