"""Durable spaces in the state machine: who may have them, who owns groups, whom moves wait for."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, NodeState
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument, SpaceMismatch
from holdfast_metanode.commands.spaces.manage import spec_of
from holdfast_metanode.controller.placement_plan import PlacementPlanner
from holdfast_metanode.services.tenants.new_space import check_new_space
from holdfast_metanode.state.topology.requirements import is_durably_placed
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.rig import MachineRig


def set_state(rig: MachineRig, node: int, state: NodeState) -> None:
    command = records.SetNodeState(
        node=node,
        incarnation=rig.map().node(node).incarnation,
        state=meta.NodeState.ValueType(state),
    )
    rig.apply(set_node_state=command)


def join(rig: MachineRig, *, takes_durable: bool = True, **more: Any) -> int:
    node = rig.join(takes_durable=takes_durable, **more)
    set_state(rig, node, NodeState.UP)
    return node


def plan(rig: MachineRig, planner: PlacementPlanner) -> ClusterMap:
    """Plans once and installs it."""
    value = rig.map()
    found = planner.plan(value)
    if found is not None:
        owners = found.owners.astype("<i2").tobytes()
        rig.apply(set_placement=records.SetPlacement(base_epoch=found.base_epoch, owners=owners))
    planner.planned(value)
    return rig.map()


def create(rig: MachineRig, name: str = "s", **fields: Any) -> SpaceSpec:
    fields.setdefault("block_bytes", 4096)
    fields.setdefault("redundancy", "ec:4+2")
    fields.setdefault("storage_class", "durable")
    command = records.CreateSpace(tenant_number=1, name=name, **fields)
    return SpaceSpec.decode(rig.apply(create_space=command).space.spec)


def delete(rig: MachineRig, name: str = "s") -> None:
    rig.apply(delete_space=records.DeleteSpace(tenant_number=1, name=name))


@pytest.fixture
def rig() -> MachineRig:
    """Seven nodes with flash and a tenant."""
    rig = MachineRig(groups=32, width=3)
    rig.apply(raise_level=records.RaiseLevel(level=6))
    rig.create_tenant("a")
    for _ in range(7):
        join(rig)
    rig.place()
    return rig


def test_a_put_counts_with_all_owners_unless_the_space_says_otherwise(rig: MachineRig) -> None:
    assert create(rig).write_quorum == 6
    assert create(rig, name="five", write_quorum=5).write_quorum == 5
    assert create(rig, name="pair", redundancy="mirror:2").write_quorum == 2
    assert create(rig, name="cache", storage_class="").write_quorum == 0
    with pytest.raises(SpaceMismatch, match=r"storage_class 'durable'.*'cache'"):
        create(rig, storage_class="cache")
    with pytest.raises(SpaceMismatch, match=r"write_quorum 6.*5"):
        create(rig, write_quorum=5)


@pytest.mark.parametrize(
    ("fields", "shown"),
    [
        ({"write_quorum": 7}, "4 to 6 owners"),
        ({"write_quorum": 3}, "4 to 6 owners"),
        ({"ttl_s": 60}, "stay until they are deleted"),
        ({"storage_class": "", "write_quorum": 2}, "only durable spaces"),
        ({"storage_class": "archive"}, "not valid"),
    ],
)
def test_what_no_durable_space_can_be_is_refused(
    rig: MachineRig, fields: dict[str, Any], shown: str
) -> None:
    with pytest.raises(InvalidArgument, match=shown):
        create(rig, **fields)
    assert not rig.map().durable


@pytest.mark.parametrize(
    ("fields", "shown"),
    [
        ({"redundancy": "single"}, "lost with one node: use mirror:2 .*--force"),
        ({"write_quorum": 4}, "may be lost with one node just after.*use 5 or more.*--force"),
    ],
)
def test_what_survives_no_failure_is_made_only_by_force(
    rig: MachineRig, fields: dict[str, Any], shown: str
) -> None:
    with pytest.raises(FailedPrecondition, match=shown):
        create(rig, **fields)
    create(rig, force=True, **fields)


def test_too_few_nodes_with_flash_are_refused_with_the_figures() -> None:
    rig = MachineRig(groups=32, width=3)
    rig.apply(raise_level=records.RaiseLevel(level=6))
    rig.create_tenant("a")
    for number in range(7):
        join(rig, takes_durable=number < 5)
    rig.place()
    refused = "need 6 data nodes with flash for them, 5 of the 7 that can take blocks now have it"
    with pytest.raises(FailedPrecondition, match=refused):
        create(rig)
    assert create(rig, force=True).write_quorum == 5
    with pytest.raises(FailedPrecondition, match=r"node 6, 7 has none: .*drain it"):
        create(rig, name="pair", redundancy="mirror:2")


def test_only_nodes_with_flash_own_groups_while_there_are_durable_spaces(rig: MachineRig) -> None:
    planner = PlacementPlanner(0)
    create(rig)
    without = join(rig, takes_durable=False)
    value = plan(rig, planner)
    assert value.groups_of(without).size == 0
    assert is_durably_placed(value, 6)
    delete(rig)
    assert not rig.map().durable
    assert plan(rig, planner).groups_of(without).size > 0


def test_a_node_whose_flash_fails_hands_its_groups_to_others(rig: MachineRig) -> None:
    planner = PlacementPlanner(0)
    create(rig)
    plan(rig, planner)
    node = rig.map().node(3)
    rig.join(node_id=3, incarnation=1, tcp_address=node.tcp_address, host=node.host)
    value = plan(rig, planner)
    assert value.groups_of(3).size == 0
    assert value.groups_left_on(3).size > 0


def test_nodes_that_are_out_are_waited_for_while_there_are_durable_spaces(
    rig: MachineRig,
) -> None:
    planner = PlacementPlanner(0)
    create(rig)
    before = plan(rig, planner)
    for state in (NodeState.DOWN, NodeState.OUT):
        set_state(rig, 2, state)
    value = plan(rig, planner)
    lost = before.groups_of(2)
    assert value.groups_of(2).size == 0
    assert np.isin(lost, value.groups_left_on(2)).all()
    refusal = rig.refusal(remove_node=records.RemoveNode(node=2))
    assert isinstance(refusal, FailedPrecondition)
    assert "the durable blocks on its flash" in refusal.message
    rig.join(node_id=2, incarnation=9)
    assert np.isin(lost, rig.map().groups_left_on(2)).all()
    delete(rig)
    set_state(rig, 2, NodeState.UP)
    for state in (NodeState.DOWN, NodeState.OUT):
        set_state(rig, 2, state)
    assert rig.map().groups_left_on(2).size == 0


def test_blocks_wait_where_they_are_while_nobody_can_own_groups(rig: MachineRig) -> None:
    planner = PlacementPlanner(0)
    create(rig, redundancy="mirror:2")
    before = plan(rig, planner)
    for node in rig.map().nodes:
        for state in (NodeState.DOWN, NodeState.OUT):
            set_state(rig, node.id, state)
    assert np.array_equal(plan(rig, planner).owners, before.owners)
    rig.join(node_id=1, incarnation=9, takes_durable=True)
    set_state(rig, 1, NodeState.UP)
    value = plan(rig, planner)
    assert value.groups_of(1).size == value.group_count
    new_to_it = np.setdiff1d(np.arange(value.group_count), before.groups_of(1))
    assert new_to_it.size
    assert (value.previous[new_to_it] != HOLE).any(axis=1).all()


def test_shards_need_nodes_that_groups_are_placed_on(rig: MachineRig) -> None:
    create(rig, redundancy="mirror:2")
    for _ in range(3):
        join(rig, takes_durable=False)
    asked = records.CreateSpace(tenant_number=1, name="c", block_bytes=4096, redundancy="ec:7+2")
    cache = spec_of(asked, "a", number=1)
    with rig.machine.view() as view:
        with pytest.raises(FailedPrecondition, match="7 of this cluster can take blocks now"):
            check_new_space(view, cache, force=False, write_quorum=0)
        check_new_space(view, cache, force=True, write_quorum=0)


def test_a_quorum_that_no_nodes_can_make_up_is_refused_before_the_space_is_there() -> None:
    rig = MachineRig(groups=32, width=3)
    rig.apply(raise_level=records.RaiseLevel(level=6))
    rig.create_tenant("a")
    for number in range(3):
        join(rig, takes_durable=number < 2)
    rig.place()
    asked = records.CreateSpace(
        tenant_number=1,
        name="d",
        block_bytes=4096,
        redundancy="mirror:3",
        storage_class="durable",
        write_quorum=3,
    )
    spec = spec_of(asked, "a", number=1)
    with rig.machine.view() as view:
        with pytest.raises(FailedPrecondition, match=r"write quorum of 3 .* 2 have it now"):
            check_new_space(view, spec, force=True, write_quorum=3)
        check_new_space(view, spec, force=True, write_quorum=0)


def test_groups_are_not_moved_on_while_they_move(rig: MachineRig) -> None:
    planner = PlacementPlanner(0)
    create(rig)
    plan(rig, planner)
    rig.apply(drain_node=records.DrainNode(node=1))
    moving = plan(rig, planner)
    groups = np.flatnonzero((moving.previous != HOLE).any(axis=1))
    assert groups.size
    join(rig)
    value = plan(rig, planner)
    assert (value.owners[groups] == moving.owners[groups]).all()
    assert not planner.is_due(rig.map(), 1)
    for node in rig.map().nodes:
        done = records.MovesDone(
            node=node.id,
            incarnation=node.incarnation,
            epoch=rig.map().epoch,
            groups=groups.tolist(),
        )
        rig.apply(moves_done=done)
    assert planner.is_due(rig.map(), 2)
    assert (plan(rig, planner).owners[groups] != moving.owners[groups]).any()


def test_owners_leave_a_group_one_by_one(rig: MachineRig) -> None:
    planner = PlacementPlanner(0)
    create(rig, redundancy="mirror:3")
    before = plan(rig, planner)
    for number in (1, 2, 3):
        rig.apply(drain_node=records.DrainNode(node=number))
    leaving = np.isin(before.owners, [before.slot_of(number) for number in (1, 2, 3)])
    assert (leaving.sum(axis=1) == 3).any()
    for rounds in range(1, 4):
        value = plan(rig, planner)
        left = np.isin(value.owners, [value.slot_of(number) for number in (1, 2, 3)])
        assert (left.sum(axis=1) == np.maximum(leaving.sum(axis=1) - rounds, 0)).all()
        assert not planner.is_due(value, 1)
        moving = np.flatnonzero((value.previous != HOLE).any(axis=1)).tolist()
        for node in value.nodes:
            done = records.MovesDone(
                node=node.id, incarnation=node.incarnation, epoch=value.epoch, groups=moving
            )
            rig.apply(moves_done=done)
        assert planner.is_due(rig.map(), 2) == bool(left.any())
    assert not left.any()


def test_a_lost_owner_is_replaced_before_others_leave(rig: MachineRig) -> None:
    planner = PlacementPlanner(0)
    create(rig, redundancy="mirror:3")
    before = plan(rig, planner)
    for state in (NodeState.DOWN, NodeState.OUT):
        set_state(rig, 1, state)
    rig.apply(drain_node=records.DrainNode(node=2))
    value = plan(rig, planner)
    both = np.intersect1d(before.groups_of(1), before.groups_of(2))
    assert both.size
    assert value.groups_of(1).size == 0
    assert np.array_equal(value.groups_of(2), both)
