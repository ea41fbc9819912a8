"""The state machine and the planner with modelled data nodes, checked after every command."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, NodeState
from holdfast_metanode.controller.placement_plan import PlacementPlanner
from holdfast_metanode.controller.redirects import Pressure
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.rig import MachineRig

ROUNDS_MAX = 400
_QUIET_ROUNDS = 3


def id_rows(value: ClusterMap, group: int) -> tuple[list[int], list[int]]:
    """A group's owners and previous owners as ids, 0 for a hole."""
    ids = [node.id for node in value.nodes]
    owners, previous = (
        [0 if slot == HOLE else ids[slot] for slot in table[group].tolist()]
        for table in (value.owners, value.previous)
    )
    return owners, previous


class MovingCluster:
    """A cluster with one durable space of `copies` owners. Sizes count blocks."""

    def __init__(self, nodes: int, width: int, copies: int, groups: int, level: int = 7) -> None:
        self.rig = MachineRig(groups=groups, width=width)
        self.copies = copies
        self.planner = PlacementPlanner(0)
        self.capacity = 1 << 30
        self.sizes = [0] * groups
        self.held: dict[int, dict[int, int]] = defaultdict(lambda: defaultdict(int))
        """Blocks by node and group."""
        self.placements = 0
        self._now_ms = 0
        self._ranks: dict[int, dict[int, int]] = defaultdict(dict)
        """By group and node: the lowest index among the owners since the group's move began."""
        self.rig.apply(raise_level=records.RaiseLevel(level=level))
        self.rig.create_tenant("a")
        for _ in range(nodes):
            self.join()
        self.rig.place()
        redundancy = f"mirror:{copies}" if copies <= 3 else f"ec:{copies - 1}+1"
        space = records.CreateSpace(
            tenant_number=1, name="s", block_bytes=64, redundancy=redundancy,
            storage_class="durable",
        )  # fmt: skip
        self.apply(create_space=space)
        self.settle()

    # ------------------------------------------------------------------------ commands

    def apply(self, **operation: Any) -> None:
        """Applies a command and checks what it did to the holders."""
        before, pending_before = self.rig.map(), self.pending()
        self.rig.apply(**operation)
        after, pending = self.rig.map(), self.pending()
        factor = after.group_count // before.group_count
        ranks = {g: dict(self._ranks[g // factor]) for g in range(after.group_count)}
        self._ranks = defaultdict(dict, ranks)
        if after.level < 7:
            return
        known = {node.id for node in after.nodes}
        for group in range(after.group_count):
            old = id_rows(before, group // factor)[0]
            owners, previous = id_rows(after, group)
            assert any(previous) == (group in pending)
            waiting = set(pending_before.get(group // factor, ())) & set(owners)
            if "moves_done" in operation:
                waiting -= {operation["moves_done"].node}
            waiting |= {n for index, n in enumerate(owners) if n and n not in old[: index + 1]}
            for row in (old, owners):
                for index, node in enumerate(row):
                    if node in known:
                        ranks[group][node] = min(index, ranks[group].get(node, index))
            ranks[group] = {node: rank for node, rank in ranks[group].items() if node in known}
            where = (group, old, owners, previous, ranks[group], list(operation))
            if group in pending:
                assert waiting <= set(pending[group]) <= set(owners), where
                for node, rank in ranks[group].items():
                    has_left = node in previous and node not in owners
                    assert has_left or node in owners[: rank + 1] + previous[: rank + 1], where
            elif "moves_done" in operation:
                assert not waiting, where
            else:
                # Without a move no holder may leave, and whoever is promoted has no source.
                assert ranks[group].keys() <= set(owners), where
                sources = set(old) & known
                is_orphaned = "remove_node" in operation and group in pending_before
                assert is_orphaned or not any(sources - {node} for node in waiting), where
            self._ranks[group] = ranks[group] if group in pending else {}

    def pending(self) -> dict[int, list[int]]:
        """Ids of the pending owners of each moving group."""
        with self.rig.machine.view() as view:
            return {group: list(move.pending) for group, move in view.moves()}

    def join(self) -> int:
        """Adds an empty node."""
        node = self.rig.join(takes_durable=True)
        self.set_state(node, NodeState.UP)
        return node

    def restart(self, node_id: int) -> None:
        """A new process of a known node."""
        node = self.rig.map().node(node_id)
        self.apply(
            join_node=records.JoinNode(
                id=node_id, incarnation=node.incarnation + 1, tcp_address=node.tcp_address,
                host=node.host, takes_durable=True,
            )
        )  # fmt: skip
        self.set_state(node_id, NodeState.UP)

    def set_state(self, node: int, *states: NodeState) -> None:
        """Judges a node as the failure detector would."""
        for state in states:
            command = records.SetNodeState(
                node=node,
                incarnation=self.rig.map().node(node).incarnation,
                state=meta.NodeState.ValueType(state),
            )
            self.apply(set_node_state=command)

    def report(self, node: int, groups: list[int]) -> None:
        """The node says that it has taken these groups over."""
        value = self.rig.map()
        incarnation = value.node(node).incarnation
        self.apply(
            moves_done=records.MovesDone(
                node=node, incarnation=incarnation, epoch=value.epoch, groups=groups
            )
        )

    def plan(self) -> bool:
        """One round of the leader, a second after the last; whether it changed the owners."""
        self._now_ms += 1_000
        value = self.rig.map()
        full = frozenset(node.id for node in value.nodes if not self.free(node.id))
        pressure = Pressure(full, self.copies)
        if not self.planner.is_due(value, self._now_ms, pressure):
            return False
        with self.rig.machine.view() as view:
            plan = self.planner.plan(value, dict(view.moves()), pressure)
        if plan is not None:
            owners = plan.owners.astype("<i2").tobytes()
            self.apply(set_placement=records.SetPlacement(base_epoch=value.epoch, owners=owners))
            self.placements += 1
        self.planner.planned(value, pressure)
        return plan is not None

    # ------------------------------------------------------------------------ data nodes

    def free(self, node: int) -> int:
        """Blocks that a node can still take."""
        return self.capacity - sum(self.held[node].values())

    def put(self, rounds: int) -> None:
        """Puts a block into each group whose owners all have capacity, so many times."""
        value = self.rig.map()
        for _ in range(rounds):
            for group in range(value.group_count):
                owners = [node.id for node in value.owners_of(group)[: self.copies]]
                if all(map(self.free, owners)):
                    self.sizes[group] += 1
                    for node in owners:
                        self.held[node][group] += 1

    def work(self) -> bool:
        """Each node copies a few blocks of all its pending groups alike, which completes none of
        them early; it reports, and releases. Returns whether anything happened."""
        value, pending, worked = self.rig.map(), self.pending(), False
        for node in [each.id for each in value.nodes if each.is_asked]:
            held = self.held[node]
            mine = [group for group, waiting in pending.items() if node in waiting]
            needs = {g: self.sizes[g] for g in mine if value.is_owner(node, g, self.copies)}
            for group in list(needs) * 4:
                if held[group] < needs[group] and self.free(node):
                    held[group] += 1
                    worked = True
            done = [group for group in mine if held[group] >= needs.get(group, 0)]
            if done:
                self.report(node, done)
                worked = True
        value = self.rig.map()
        for node in [each.id for each in value.nodes]:
            kept = {*value.groups_of(node, self.copies), *value.groups_left_on(node)}
            for group in self.held[node].keys() - kept:
                del self.held[node][group]
        return worked

    def settle(self) -> None:
        """Lets the leader and the nodes work until nothing happens any more."""
        quiet = 0
        for _ in range(ROUNDS_MAX):
            quiet = 0 if self.plan() | self.work() else quiet + 1
            if quiet == _QUIET_ROUNDS:
                return
        raise AssertionError("groups keep moving back and forth")
