"""Down after seconds, out after minutes, up when heard; a new leader gives time of grace."""

from __future__ import annotations

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_metanode.cluster.failure_detector import FailureDetector
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.rig import MachineRig

DOWN_MS, OUT_MS = 3_000, 60_000


class Watched:
    """A detector, and the map that its verdicts lead to."""

    def __init__(self, nodes: int = 2) -> None:
        self.rig = MachineRig()
        self.detector = FailureDetector(DOWN_MS, OUT_MS)
        self.detector.start(0)
        self.incarnations = {self.rig.join(): 1 for _ in range(nodes)}

    def hear(self, node: int, now_ms: int) -> None:
        self.detector.hear(node, self.incarnations[node], meta.NodeLoad(), now_ms)

    def hear_all(self, nodes: tuple[int, ...], now_ms: int) -> None:
        for node in nodes:
            self.hear(node, now_ms)

    def spared(self) -> tuple[int, ...]:
        return self.detector.spared

    def states_at(self, now_ms: int) -> list[str]:
        for verdict in self.detector.judge(self.rig.map(), now_ms):
            self.rig.apply(
                set_node_state=records.SetNodeState(
                    node=verdict.node.id,
                    incarnation=verdict.node.incarnation,
                    state=meta.NodeState.ValueType(verdict.state),
                )
            )
        return [node.state.name for node in self.rig.map().nodes]


def test_heard_is_up_silent_is_down_then_out() -> None:
    watched = Watched(3)
    assert watched.states_at(10) == ["DOWN"] * 3  # joined, not heard yet
    watched.hear_all((1, 2, 3), 100)
    assert watched.states_at(200) == ["UP"] * 3
    watched.hear_all((2, 3), 3_000)
    assert watched.states_at(3_099) == ["UP"] * 3
    assert watched.states_at(3_100) == ["DOWN", "UP", "UP"]
    watched.hear(1, 4_000)
    assert watched.states_at(4_100) == ["UP"] * 3
    watched.hear_all((2, 3), 63_998)
    assert watched.states_at(63_999) == ["DOWN", "UP", "UP"]
    assert watched.states_at(64_000) == ["OUT", "UP", "UP"]


def test_a_verdict_holds_until_its_node_is_heard() -> None:
    watched = Watched(3)
    watched.hear_all((1, 2, 3), 100)
    assert watched.states_at(200) == ["UP"] * 3
    watched.hear_all((2, 3), 3_000)
    (verdict,) = watched.detector.judge(watched.rig.map(), 3_100)
    assert watched.detector.holds(verdict, 3_101)
    watched.hear(1, 3_102)
    assert not watched.detector.holds(verdict, 3_103)


def test_none_goes_out_while_half_of_the_nodes_are_silent() -> None:
    watched = Watched(4)
    watched.hear_all((1, 2, 3, 4), 0)
    watched.states_at(1)
    watched.hear_all((1, 2), OUT_MS)
    assert watched.states_at(OUT_MS) == ["UP", "UP", "DOWN", "DOWN"]
    assert watched.states_at(OUT_MS + 1) == ["UP", "UP", "DOWN", "DOWN"]
    assert watched.spared() == (3, 4)
    # The rest falls silent, too: the map keeps its nodes, whatever time passes.
    assert watched.states_at(9 * OUT_MS) == ["DOWN"] * 4
    assert watched.states_at(9 * OUT_MS + 1) == ["DOWN"] * 4
    # They come back one by one: who is last has as much time as anybody who falls silent.
    back_ms = 10 * OUT_MS
    watched.states_at(back_ms)
    watched.hear_all((1, 2, 3), back_ms)
    assert watched.states_at(back_ms + 1) == ["UP", "UP", "UP", "DOWN"]
    assert watched.spared() == ()
    watched.hear_all((1, 2, 3), back_ms + OUT_MS - 1)
    assert watched.states_at(back_ms + OUT_MS - 1)[3] == "DOWN"
    assert watched.states_at(back_ms + OUT_MS)[3] == "OUT"


def test_nodes_that_are_out_are_no_part_of_the_half() -> None:
    watched = Watched(5)
    watched.hear_all((1, 2, 3, 4, 5), 0)
    watched.states_at(1)
    for round_ms, heard, expected in (
        (OUT_MS, (1, 2, 3), ["UP", "UP", "UP", "OUT", "OUT"]),
        (2 * OUT_MS, (1, 2), ["UP", "UP", "OUT", "OUT", "OUT"]),
        (3 * OUT_MS, (1,), ["UP", "OUT", "OUT", "OUT", "OUT"]),
        (4 * OUT_MS, (), ["DOWN", "OUT", "OUT", "OUT", "OUT"]),
    ):
        watched.hear_all(heard, round_ms)
        watched.states_at(round_ms)
        assert watched.states_at(round_ms + 1) == expected


def test_an_interrupted_leadership_blames_nobody_and_forgets_no_silence() -> None:
    watched = Watched(5)
    watched.hear(1, 0)
    watched.hear_all((2, 3, 4, 5), 5_000)
    assert watched.states_at(5_000) == ["DOWN", "UP", "UP", "UP", "UP"]
    watched.detector.resume(9_000)
    watched.hear_all((3, 4, 5), 11_000)
    assert watched.states_at(11_999) == ["DOWN", "UP", "UP", "UP", "UP"]
    assert watched.states_at(12_000) == ["DOWN", "DOWN", "UP", "UP", "UP"]
    watched.hear_all((3, 4, 5), OUT_MS)
    assert watched.states_at(OUT_MS) == ["OUT", "DOWN", "UP", "UP", "UP"]


def test_out_stays_out_until_it_joins() -> None:
    watched = Watched(3)
    watched.hear_all((2, 3), OUT_MS)
    assert watched.states_at(OUT_MS)[0] == "OUT"
    watched.hear(1, OUT_MS + 1)
    assert watched.states_at(OUT_MS + 2)[0] == "OUT"


def test_new_leader_gives_everyone_time() -> None:
    watched = Watched()
    watched.hear(1, 0)
    watched.hear(2, 0)
    assert watched.states_at(1) == ["UP", "UP"]
    watched.detector.start(1_000_000)
    assert watched.states_at(1_000_000 + DOWN_MS - 1) == ["UP", "UP"]
    assert watched.states_at(1_000_000 + DOWN_MS) == ["DOWN", "DOWN"]


def test_a_leader_that_stood_still_blames_nobody_for_it() -> None:
    watched = Watched()
    watched.hear(1, 100)
    watched.hear(2, 2_000)
    assert watched.states_at(2_100) == ["UP", "UP"]
    watched.detector.stood_still(60_000, 62_100)
    assert watched.states_at(62_100) == ["UP", "UP"]
    # What was silent before goes on being so.
    assert watched.states_at(63_099) == ["UP", "UP"]
    assert watched.states_at(63_100) == ["DOWN", "UP"]


def test_node_that_left_is_down_at_once_and_up_when_heard() -> None:
    watched = Watched(1)
    watched.hear(1, 0)
    assert watched.states_at(1) == ["UP"]
    watched.detector.left(1)
    assert watched.states_at(2) == ["DOWN"]
    watched.hear(1, 3)
    assert watched.states_at(4) == ["UP"]


def test_removed_node_is_forgotten() -> None:
    watched = Watched()
    watched.hear(1, 0)
    watched.rig.apply(remove_node=records.RemoveNode(node=1, force=True))
    watched.states_at(1)
    assert watched.detector.heard_from(1) is None


def test_draining_node_that_is_silent_for_long_is_out() -> None:
    watched = Watched(3)
    watched.hear_all((1, 2, 3), 0)
    watched.states_at(1)
    watched.rig.apply(drain_node=records.DrainNode(node=1))
    watched.hear_all((2, 3), OUT_MS)
    assert watched.states_at(OUT_MS - 1)[0] == NodeState.DRAINING.name
    assert watched.states_at(OUT_MS)[0] == NodeState.OUT.name


def test_usage_outlasts_heartbeats_that_omit_it_but_not_the_leadership() -> None:
    detector = FailureDetector(3_000, 300_000)
    full = meta.NodeLoad(tenants=[meta.TenantLoad(tenant_number=1, memory_bytes=7)])
    detector.hear(1, 1, full, 0)
    assert detector.hear(1, 1, meta.NodeLoad(), 1, omits_usage=True).usage == full
    detector.start(2)
    assert detector.hear(1, 1, meta.NodeLoad(), 3, omits_usage=True).usage is None
