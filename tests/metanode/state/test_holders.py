"""Moves of durable blocks keep all their holders, and no move stays jammed where there is room.

`MovingCluster` checks the holders after every command. A failure names its seed in the test's id;
`HOLDFAST_SEEDS=1000` tries more of them.
"""

from __future__ import annotations

import os
import random

import numpy as np
import pytest

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_proto import command_pb2 as records
from tests.support.metanode.moving_cluster import MovingCluster, id_rows
from tests.support.rounds import rounds

SEEDS = range(int(os.environ.get("HOLDFAST_SEEDS", rounds(5, 24))))
SHAPES = [(2, 2), (3, 2), (3, 3), (3, 3), (4, 4), (6, 3), (6, 6)]
"""Width of the rows, and owners of the durable space."""
EVENTS = (
    *("join", "drain", "drain", "undrain", "undrain", "down", "lose", "lose", "restart"),
    *("remove", "weight", "split", "fill", "report", "report", "new leader"),
)


def happen(cluster: MovingCluster, event: str, draw: random.Random) -> None:
    value = cluster.rig.map()
    node = draw.choice(value.nodes).id
    match event:
        case "join":
            cluster.join()
        case "drain":
            cluster.apply(drain_node=records.DrainNode(node=node))
        case "undrain":
            draining = [each.id for each in value.nodes if each.state is NodeState.DRAINING]
            cluster.apply(undrain_node=records.UndrainNode(node=draw.choice(draining or [node])))
        case "down":
            cluster.set_state(node, NodeState.DOWN)
        case "lose":
            cluster.set_state(node, NodeState.DOWN, NodeState.OUT)
        case "restart":
            cluster.restart(node)
        case "remove" if len(value.nodes) > 2:
            cluster.apply(remove_node=records.RemoveNode(node=node, force=True))
        case "weight":
            cluster.apply(set_weight=records.SetWeight(node=node, weight=draw.randint(1, 3)))
        case "split" if value.group_count < 24:
            cluster.apply(split_groups=records.SplitGroups(factor=2))
            cluster.sizes *= 2
        case "fill":
            cluster.held[node] = {0: cluster.capacity if cluster.free(node) else 0}
        case "report":
            cluster.report(node, draw.sample(range(value.group_count), value.group_count // 2))
        case "new leader":
            cluster.planner.forget()


@pytest.mark.variations
@pytest.mark.parametrize("seed", SEEDS)
def test_every_owner_since_a_move_began_stays_a_holder_until_it_ends(seed: int) -> None:
    draw = random.Random(seed)
    width, copies = draw.choice(SHAPES)
    cluster = MovingCluster(copies + draw.randint(0, 3), width, copies, groups=12)
    for _ in range(40):
        try:
            happen(cluster, draw.choice(EVENTS), draw)
        except FailedPrecondition:
            continue
        if draw.random() < 0.8:
            cluster.plan()
    cluster.held.clear()
    for node in cluster.rig.map().nodes:
        cluster.restart(node.id)
    cluster.settle()
    healed = cluster.rig.map()
    assert healed.moving_groups == 0
    assert all(healed.groups_of(node.id).size == 0 for node in healed.nodes if not node.owns)


def jammed(draw: random.Random) -> MovingCluster:
    """Node 1 drains. That would have fitted, but callers filled the other nodes first."""
    width, copies = draw.choice(SHAPES)
    nodes = copies + draw.randint(1, 3)
    cluster = MovingCluster(nodes, width, copies, groups=48)
    cluster.capacity = 30 * 48 * copies // nodes
    cluster.put(draw.randint(6, 30 * (nodes - 1) // nodes - 2))
    cluster.apply(drain_node=records.DrainNode(node=1))
    cluster.plan()
    cluster.put(40)
    cluster.settle()
    assert cluster.rig.map().groups_left_on(1).size
    return cluster


@pytest.mark.variations
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("remedy", ["undrain", "add", "undrain and add"])
def test_undrain_or_an_empty_node_ends_a_jammed_drain(remedy: str, seed: int) -> None:
    cluster = jammed(random.Random(seed))
    if "undrain" in remedy:
        cluster.apply(undrain_node=records.UndrainNode(node=1))
        cluster.settle()
    if "add" in remedy:
        cluster.join()
        cluster.settle()
    value = cluster.rig.map()
    assert value.moving_groups == 0
    assert (value.groups_of(1).size > 0) == ("undrain" in remedy)
    assert all(cluster.free(node.id) for node in value.nodes)


def test_undrain_ends_the_drain_of_a_cluster_that_was_full_before() -> None:
    cluster = MovingCluster(4, 3, 3, groups=48)
    cluster.capacity = 360
    cluster.put(10)
    cluster.capacity += 1
    before = cluster.rig.map().owners
    cluster.apply(drain_node=records.DrainNode(node=1))
    cluster.plan()
    cluster.capacity -= 1
    cluster.settle()
    assert cluster.rig.map().moving_groups
    cluster.apply(undrain_node=records.UndrainNode(node=1))
    cluster.settle()
    assert cluster.rig.map().moving_groups == 0
    assert np.array_equal(np.sort(cluster.rig.map().owners), np.sort(before))


def test_a_healthy_move_is_neither_reversed_nor_redirected() -> None:
    cluster = MovingCluster(5, 3, 3, groups=48)
    cluster.apply(drain_node=records.DrainNode(node=1))
    cluster.plan()
    moving, groups = cluster.rig.map(), list(cluster.pending())
    cluster.apply(undrain_node=records.UndrainNode(node=1))
    cluster.join()
    cluster.plan()
    assert np.array_equal(cluster.rig.map().owners[groups], moving.owners[groups])


@pytest.mark.parametrize("level", [6, 7])
def test_one_stuck_group_does_not_hold_up_the_others(level: int) -> None:
    cluster = MovingCluster(6, 3, 3, groups=48, level=level)
    for node in (1, 2):
        cluster.apply(drain_node=records.DrainNode(node=node))
    both = np.intersect1d(cluster.rig.map().groups_of(1), cluster.rig.map().groups_of(2)).tolist()
    stuck = both[0]
    assert both[1:]
    for _ in range(4):
        cluster.plan()
        for node in range(1, 7):
            cluster.report(node, [group for group in range(48) if group != stuck])
    value = cluster.rig.map()
    assert [*value.groups_of(1), *value.groups_of(2)] == [stuck]


def place(cluster: MovingCluster, row: list[int]) -> None:
    """Gives the only group to the nodes of these ids."""
    owners = (np.array(row, dtype="<i2") - 1).tobytes()
    epoch = cluster.rig.map().epoch
    cluster.apply(set_placement=records.SetPlacement(base_epoch=epoch, owners=owners))


def one_group(level: int) -> MovingCluster:
    """Five nodes; the only group moves from nodes 1, 2, 3 to nodes 4, 1, 2."""
    cluster = MovingCluster(5, 3, 3, groups=1, level=level)
    place(cluster, [1, 2, 3])
    for node in (1, 2, 3):
        cluster.report(node, [0])
    place(cluster, [4, 1, 2])
    return cluster


def test_a_placement_that_would_lose_a_holder_is_refused_and_changes_nothing() -> None:
    cluster = one_group(7)
    before = cluster.rig.map(), cluster.pending()
    with pytest.raises(FailedPrecondition, match="cannot change the owners of group 0"):
        place(cluster, [5, 1, 2])
    assert (cluster.rig.map(), cluster.pending()) == before
    place(cluster, [1, 2, 5])
    assert {3, 4} <= set(id_rows(cluster.rig.map(), 0)[1])


def test_logs_of_earlier_levels_replay_as_they_were_applied() -> None:
    cluster = one_group(6)
    place(cluster, [5, 1, 2])
    assert id_rows(cluster.rig.map(), 0) == ([5, 1, 2], [1, 3, 4])
    for node in (5, 1, 2):
        cluster.report(node, [0])
    cluster.apply(remove_node=records.RemoveNode(node=5, force=True))
    assert id_rows(cluster.rig.map(), 0) == ([1, 2, 0], [0, 0, 0])


def test_a_group_whose_only_owner_is_removed_during_a_move_keeps_its_holders() -> None:
    cluster = one_group(7)
    for node in (1, 2, 4):
        cluster.apply(remove_node=records.RemoveNode(node=node, force=True))
    assert id_rows(cluster.rig.map(), 0)[0] == [3, 0, 0]


def test_a_pending_owner_whose_flash_fails_is_replaced_and_stays_a_holder() -> None:
    cluster = one_group(7)
    node = cluster.rig.map().node(4)
    failed = records.JoinNode(id=4, incarnation=1, tcp_address=node.tcp_address, host=node.host)
    cluster.apply(join_node=failed)
    cluster.plan()
    cluster.restart(4)
    owners, previous = id_rows(cluster.rig.map(), 0)
    assert 4 not in owners
    assert 4 in previous


@pytest.mark.parametrize("level", [6, 7])
def test_the_join_of_a_known_node_raises_the_epoch(level: int) -> None:
    rig = MovingCluster(3, 3, 3, groups=1, level=level).rig
    node = rig.map().node(1)
    join = records.JoinNode(
        id=1, incarnation=2, tcp_address=node.tcp_address, host=node.host, takes_durable=True
    )
    epoch = rig.map().epoch
    assert rig.apply(join_node=join).node.epoch == epoch + 1, "a new incarnation, at every level"
    again = rig.apply(join_node=join).node.epoch
    assert again == rig.map().epoch == epoch + (2 if level == 7 else 1)
