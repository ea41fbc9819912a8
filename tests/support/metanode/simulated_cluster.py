"""A simulated cluster: the real state machine and planner, and one real data node's view."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, TypeVar
from unittest.mock import Mock

from holdfast_datanode.cluster.view import View
from holdfast_kvstore.cluster.cluster_map import ClusterMap, Node
from holdfast_kvstore.errors import from_wire
from holdfast_kvstore.policies import LIMITS
from holdfast_metanode.cluster.updates import MapUpdates, NodeUpdates
from holdfast_metanode.commands.machine import Applied, StateMachine
from holdfast_metanode.controller.placement_plan import PlacementPlanner
from holdfast_metanode.controller.redirects import Pressure
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.durable_demand import DurableDemandCache
from holdfast_metanode.state.view import MapCache
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from holdfast_proto import command_pb2 as records
from tests.support.metanode.memory_store import MemoryStore

RACKS = 25
REDUNDANCY = "ec:4+2"
_Result = TypeVar("_Result")


def timed(work: Callable[[], _Result]) -> tuple[_Result, float]:
    """Returns the result of `work` and its CPU time in seconds."""
    started_s = time.process_time()
    return work(), time.process_time() - started_s


@dataclass(frozen=True, slots=True)
class Update:
    """What one change costs. Times are CPU time."""

    node_bytes: int
    client_bytes: int
    build_ms: float
    """On a metadata node, once for all watchers."""
    apply_ms: float
    """On each data node."""


def node_fields(number: int) -> dict[str, Any]:
    """Returns the description of a data node, with labels of realistic length."""
    return {
        "incarnation": 1,
        "tcp_address": f"10.0.{number >> 8}.{number & 255}:7400",
        "unix_path": "/run/holdfast/datanode.sock",
        "boot_id": f"{number:036}",
        "host": f"host-{number}",
        "rack": f"rack-{number % RACKS}",
        "weight": 1,
        "takes_durable": True,
    }


class SimulatedCluster:
    """Commands go straight to the state machine, as they would once Raft has committed them."""

    def __init__(self, nodes: int) -> None:
        store = MemoryStore()
        self.machine = StateMachine(store)
        self._planner, self._demand = PlacementPlanner(settle_ms=0), DurableDemandCache()
        self._node_updates, self._map_updates = NodeUpdates(), MapUpdates()
        self._watcher = View(1, Mock())
        bootstrap = records.BootstrapCluster(
            cluster_id=bytes(16),
            signing_key=bytes(32),
            group_count=nodes * LIMITS.groups_per_node_planned,
            width=LIMITS.copies_max,
            members=[records.RegisterMember(id=1, address="meta:7300", level_max=LEVEL_MAX)],
        )
        self.run(bootstrap_cluster=bootstrap)
        self.run(raise_level=records.RaiseLevel(level=LEVEL_MAX))
        with store.write() as writer:  # All at once, which saves two commands for each node.
            change = Change(writer, MapCache(), 0)
            joined = tuple(Node(id=n, **node_fields(n)) for n in range(1, nodes + 1))
            change.put_map(replace(change.map(), epoch=change.epoch() + 1, nodes=joined))
            counters = change.counters()
            counters.node_last = nodes
            change.put_counters(counters)

    @property
    def map(self) -> ClusterMap:
        """The current cluster map."""
        with self.machine.view() as view:
            return view.map()

    def run(self, **operation: Any) -> records.Result:
        """Applies one command. Raises its error."""
        data = records.Command(**operation).SerializeToString()
        (encoded,) = self.machine.apply([Applied(self.machine.applied().index + 1, 1, data)])
        result = records.Result.FromString(encoded)
        if result.HasField("failure"):
            raise from_wire(result.failure.code, result.failure.message, result.failure.details)
        return result

    def add_tenant(self, name: str, *, with_volume: bool) -> None:
        """Creates a tenant with one cache space, and perhaps a volume."""
        number = self.run(create_tenant=records.CreateTenant(name=name)).tenant.number
        self.run(
            create_space=records.CreateSpace(tenant_number=number, name="kv", block_bytes=1 << 20)
        )
        if with_volume:
            command = records.VolumeCommand(principal=records.Principal(tenant_number=number))
            command.request.name, command.request.redundancy = "data", REDUNDANCY
            self.run(create_volume=command)

    def place(self) -> float | None:
        """Plans and installs a placement. Returns the planning time, or None if nothing changes."""
        with self.machine.view() as view:
            cluster_map, moves = view.map(), dict(view.moves())
            pressure = Pressure(frozenset(), self._demand.of(view).owners_max)
        plan, plan_s = timed(lambda: self._planner.plan(cluster_map, moves, pressure))
        if plan is None:
            return None
        owners = plan.owners.astype("<i2").tobytes()
        self.run(set_placement=records.SetPlacement(base_epoch=plan.base_epoch, owners=owners))
        return plan_s

    def finish_moves(self, nodes_max: int | None = None) -> None:
        """Has each pending owner, or the first `nodes_max`, report all its groups at once."""
        pending = defaultdict(list)
        with self.machine.view() as view:
            epoch = view.epoch()
            for group, move in view.moves():
                for node in move.pending:
                    pending[node].append(group)
        for node, groups in list(pending.items())[:nodes_max]:
            done = records.MovesDone(node=node, incarnation=1, epoch=epoch, groups=groups)
            self.run(moves_done=done)

    def publish(self) -> Update:
        """Brings the watching data node up to date, and returns what that cost."""
        version, epoch = self._watcher.version, self._watcher.epoch
        with self.machine.view() as view:
            view.map()  # The reconciler has decoded it anyway.
            (for_node, for_client), build_s = timed(
                lambda: (
                    self._node_updates.reply(view, version, as_delta=True),
                    self._map_updates.reply(view, epoch, as_delta=True),
                )
            )
        _, apply_s = timed(lambda: self._watcher.apply(for_node))
        assert self._watcher.map == self.map, "the data node has the leader's map"
        client_bytes = for_client.ByteSize() if for_client.epoch > epoch else 0
        return Update(for_node.ByteSize(), client_bytes, 1000 * build_s, 1000 * apply_s)
