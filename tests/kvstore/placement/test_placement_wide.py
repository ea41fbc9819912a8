"""Rows wider than copies need them: balance, failure domains, what moves, and how long it takes."""

from __future__ import annotations

import time
from dataclasses import replace

import numpy as np
import pytest
from hypothesis import assume, example, given, settings
from hypothesis import strategies as st

from holdfast_kvstore import placement
from holdfast_kvstore.cluster.cluster_map import HOLE, Int32Array, Node, NodeState
from tests.support.kvstore.clusters import Shape, even_nodes, random_nodes, with_state
from tests.support.kvstore.placement_changes import is_roomy, least_movement, node_like
from tests.support.kvstore.placement_checks import NO_SHRINKING, check_domains
from tests.support.rounds import rounds

QUICK = settings(max_examples=rounds(3, 12), deadline=None, print_blob=True, phases=NO_SHRINKING)
SEEDS = st.integers(0, 2**32 - 1)
WIDTHS = st.sampled_from([4, 6, 8, 14])
SHAPES = st.builds(
    Shape,
    racks=st.sampled_from([0, 1, 2, 3, 4, 5, 8, 12]),
    hosts=st.sampled_from([0, 1, 2, 3, 4, 8, 20]),
    weight_max=st.sampled_from([1, 3]),
)
ROOMY = st.builds(
    Shape, racks=st.sampled_from([0, 1]), hosts=st.just(0), weight_max=st.sampled_from([1, 3])
)


def check_balance(nodes: list[Node], owners: Int32Array) -> None:
    """Loads are within max(5 %, one group) of the shares: of the first places, of whole rows.

    Where a rack or host must be in nearly every row, whole rows are within 20 % and five groups:
    what the first places hold then leaves the others little choice.
    """
    share = placement.shares(nodes, *owners.shape)
    off = np.abs(placement.loads(owners, len(nodes)) - share)
    for prefix in (0, 1, 2):
        assert (off[prefix] <= np.maximum(0.05 * share[prefix], 1) + 1e-6).all(), prefix
    part, few = (0.05, 1) if is_roomy(nodes, *owners.shape) else (0.2, 5)
    assert (off[-1] <= np.maximum(part * share[-1], few) + 1e-6).all()


def check_change(
    before: list[Node], after: list[Node], owners: Int32Array, slack_groups: float
) -> Int32Array:
    """Places `after`; of whole rows and of the first places little more moves than must.

    In clusters of a few nodes the first places are bound by their order: that has its own tests.
    """
    groups, width = owners.shape
    changed = placement.place(after, groups, width, owners)
    check_domains(after, changed)
    check_balance(after, changed)
    moved = placement.movement(owners, changed).tolist()
    least = least_movement(before, after, groups, width)
    for prefix in (0, 1, 2, -1) if len(before) >= 12 else (-1,):
        assert moved[prefix] <= 1.1 * least[prefix] + slack_groups, (moved, least)
    return changed


@settings(max_examples=rounds(6, 24), deadline=None, print_blob=True, phases=NO_SHRINKING)
@given(
    seed=SEEDS,
    count=st.integers(1, 50),
    shape=SHAPES,
    width=st.integers(4, 40),
    groups=st.sampled_from([400, 1_000, 2_000]),
)
@example(seed=3, count=40, shape=Shape(racks=12, hosts=20, weight_max=3), width=14, groups=4_096)
def test_owners_lie_apart_and_whole_rows_follow_the_weights(
    seed: int, count: int, shape: Shape, width: int, groups: int
) -> None:
    nodes = random_nodes(seed, count, shape)
    owners = placement.place(nodes, groups, width)
    check_domains(nodes, owners)
    check_balance(nodes, owners)


@pytest.mark.full
@QUICK
@given(seed=SEEDS, count=st.integers(4, 40), shape=SHAPES, width=WIDTHS)
def test_a_wider_table_keeps_every_owner_at_its_place(
    seed: int, count: int, shape: Shape, width: int
) -> None:
    nodes = random_nodes(seed, count, shape)
    owners = placement.place(nodes, 1_000, 3)
    wider = placement.place(nodes, 1_000, width, owners)
    assert (wider[:, :3] == owners).all()
    check_domains(nodes, wider)
    check_balance(nodes, wider)
    widest = placement.place(nodes, 1_000, width + 3, wider)
    assert (widest[:, :width] == wider).all()


@QUICK
@given(seed=SEEDS, count=st.integers(5, 60), shape=ROOMY, width=WIDTHS)
def test_a_join_moves_little_more_than_the_new_nodes_share(
    seed: int, count: int, shape: Shape, width: int
) -> None:
    nodes = random_nodes(seed, count, shape)
    owners = placement.place(nodes, 2_000, width)
    check_change(nodes, [*nodes, node_like(nodes, seed + 1, shape)], owners, slack_groups=4)


@pytest.mark.full
@QUICK
@given(seed=SEEDS, count=st.integers(5, 60), shape=ROOMY, width=WIDTHS)
def test_a_leave_moves_little_more_than_what_the_node_had(
    seed: int, count: int, shape: Shape, width: int
) -> None:
    nodes = random_nodes(seed, count, shape)
    owners = placement.place(nodes, 2_000, width)
    check_change(
        nodes, with_state(nodes, seed % count, NodeState.OUT), owners, slack_groups=count / 2
    )


@QUICK
@given(seed=SEEDS, count=st.integers(5, 60), shape=ROOMY, width=WIDTHS)
def test_a_changed_weight_moves_little_more_than_the_difference(
    seed: int, count: int, shape: Shape, width: int
) -> None:
    nodes = random_nodes(seed, count, shape)
    owners = placement.place(nodes, 2_000, width)
    index = seed % count
    heavier = list(nodes)
    heavier[index] = replace(nodes[index], weight=nodes[index].weight * 2)
    check_change(nodes, heavier, owners, slack_groups=count / 2)


@pytest.mark.full
@QUICK
@given(
    seed=SEEDS,
    count=st.integers(24, 60),
    racks=st.sampled_from([8, 12, 20]),
    width=st.sampled_from([4, 6, 8, 14]),
)
def test_a_node_that_joins_or_leaves_one_of_several_racks_moves_little(
    seed: int, count: int, racks: int, width: int
) -> None:
    nodes = even_nodes(count + 1, racks)
    left = with_state(nodes[:-1], seed % count, NodeState.OUT)
    assume(is_roomy(nodes[:-1], 4_096, width) and is_roomy(left, 4_096, width))
    owners = placement.place(nodes[:-1], 4_096, width)
    check_change(nodes[:-1], nodes, owners, slack_groups=4)
    check_change(nodes[:-1], left, owners, slack_groups=count / 2)


@pytest.mark.variations
@pytest.mark.parametrize(("count", "bound"), [(24, 1.1), (50, 1.1), (100, 1.15)])
def test_a_leave_refills_the_same_rack_where_each_row_needs_every_rack(
    count: int, bound: float
) -> None:
    nodes = even_nodes(count, racks=6)
    owners = placement.place(nodes, 4_096, 6)
    left = with_state(nodes, count // 2, NodeState.OUT)
    changed = placement.place(left, 4_096, 6, owners)
    check_domains(left, changed)
    check_balance(left, changed)
    assert placement.movement(owners, changed)[-1] <= bound * (owners == count // 2).sum()


@pytest.mark.parametrize(("racks", "width", "most"), [(3, 6, 2), (4, 8, 2), (3, 14, 5)])
def test_where_racks_are_few_a_row_is_spread_evenly_over_them(
    racks: int, width: int, most: int
) -> None:
    """Losing a rack then takes as few shards of a block as can be."""
    nodes = even_nodes(24, racks)
    owners = placement.place(nodes, 2_000, width)
    for rack in range(racks):
        assert (owners % racks == rack).sum(axis=1).max() == most


@pytest.mark.parametrize("count", [1, 4, 5])
def test_places_without_a_node_are_holes_at_the_end_until_nodes_come(count: int) -> None:
    nodes = even_nodes(7, racks=7)
    owners = placement.place(nodes[:count], 400, 6)
    assert ((owners == HOLE).sum(axis=1) == 6 - count).all()
    assert (owners[:, count:] == HOLE).all()
    for newest in range(count, 7):
        changed = check_change(nodes[:newest], nodes[: newest + 1], owners, slack_groups=1)
        owners = changed


@settings(max_examples=rounds(2, 6), deadline=None, print_blob=True, phases=NO_SHRINKING)
@given(
    seed=SEEDS,
    racks=st.sampled_from([0, 1, 3, 4, 8]),
    width=WIDTHS,
    kinds=st.lists(st.sampled_from(["join", "leave", "weight", "return"]), max_size=6),
)
def test_balance_and_domains_hold_through_any_history(
    seed: int, racks: int, width: int, kinds: list[str]
) -> None:
    random = np.random.default_rng(seed)
    shape = Shape(racks, hosts=0, weight_max=3)
    nodes = random_nodes(seed, int(random.integers(2, 30)), shape)
    owners = placement.place(nodes, 2_000, width)
    for kind in kinds:
        index = int(random.integers(len(nodes)))
        if kind == "join":
            nodes = [*nodes, node_like(nodes, int(random.integers(2**32)), shape)]
        elif kind == "leave" and sum(node.owns for node in nodes) > 1:
            nodes = with_state(nodes, index, NodeState.OUT)
        elif kind == "return":
            nodes = with_state(nodes, index, NodeState.UP)
        else:
            nodes[index] = replace(nodes[index], weight=int(random.integers(1, 4)))
        owners = placement.place(nodes, 2_000, width, owners)
        check_domains(nodes, owners)
        check_balance(nodes, owners)


@given(seed=SEEDS, shape=SHAPES, width=WIDTHS)
@QUICK
def test_nothing_moves_when_nothing_changed(seed: int, shape: Shape, width: int) -> None:
    nodes = random_nodes(seed, 20, shape)
    owners = placement.place(nodes, 1_000, width)
    assert (placement.place(nodes, 1_000, width, owners) == owners).all()
    down = with_state(nodes, seed % 20, NodeState.DOWN)
    assert (placement.place(down, 1_000, width, owners) == owners).all()


def test_a_first_rack_label_makes_rows_anew_where_they_must_be() -> None:
    nodes = [replace(node, rack="") for node in even_nodes(12, racks=1)]
    owners = placement.place(nodes, 600, 6)
    labelled = [replace(node, rack=f"rack-{i % 6}") for i, node in enumerate(nodes)]
    changed = placement.place(labelled, 600, 6, owners)
    check_domains(labelled, changed)
    check_balance(labelled, changed)


@pytest.mark.full
def test_the_widest_rows_of_a_hundred_nodes_are_made_in_seconds() -> None:
    nodes = random_nodes(1, 100, Shape(racks=12, weight_max=4))
    narrow = placement.place(nodes, 4_096, 3)
    started_s = time.process_time()
    owners = placement.place(nodes, 4_096, 40, narrow)
    assert time.process_time() - started_s < 60
    check_domains(nodes, owners)
    check_balance(nodes, owners)
