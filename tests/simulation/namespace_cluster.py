"""A simulated cluster whose clients use volumes while the leader collects garbage."""

from __future__ import annotations

from collections.abc import Callable

from holdfast_metanode.raft.requests import Proposal
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.layer_sweep import HiddenRowScan
from holdfast_metanode.state.namespace.slices import due_slices
from holdfast_metanode.state.view import StateView
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from tests.simulation.cluster import HEAL_MS, SimulatedCluster
from tests.simulation.namespace_client import GRACE_MS, PRINCIPAL, NamespaceClient

_COLLECT_EVERY_MS = 400
_TABLES_OF_VOLUMES = (tables.LAYERS, tables.LAYER_ROWS, tables.SLICES, tables.SLICE_QUEUE)


class NamespaceCluster(SimulatedCluster):
    def __init__(self, seed: int, members: int = 3, changing: bool = False) -> None:
        super().__init__(seed, members, clients=0, changing=changing)
        self.volume_ids: dict[str, int] = {}
        self.clients = [
            NamespaceClient(self.world, self.members, self.history, number, self.volume_ids)
            for number in range(4)
        ]
        self.collected_slices: set[bytes] = set()

    def found(self) -> None:
        """Also creates the volume "main", and starts garbage collection."""
        super().found()
        node = records.JoinNode(tcp_address="127.0.0.1:1", weight=1, takes_durable=True)
        self._propose_everywhere(records.Command(join_node=node), lambda view: view.map().nodes)
        request = ns.VolumeRequest(name="main", redundancy="single", force=True)
        create = records.VolumeCommand(principal=PRINCIPAL, request=request)
        self._propose_everywhere(
            records.Command(create_volume=create), lambda view: _volume(view, "main")
        )
        with self.members[0].machine.view() as view:
            self.volume_ids["main"] = _volume(view, "main").id
        self._collect()

    def _propose_everywhere(
        self, command: records.Command, holds: Callable[[StateView], object]
    ) -> None:
        self._propose_until(command, lambda: self._everywhere(holds))

    def _collect(self) -> None:
        """A deposed leader proposes too, so a step may be stale when it is applied."""
        self.world.after(_COLLECT_EVERY_MS, self._collect)
        for member in self.members:
            if member.host is None or not member.host.role_status.leads:
                continue
            with member.machine.view() as view:
                step = records.CollectGarbage(
                    grace_ms=GRACE_MS,
                    deleted_slices=due_slices(view.reader, view.counters().now_ms),
                    hidden_rows=HiddenRowScan().step(view.reader, view.applied().index),
                )
            self.collected_slices.update(step.deleted_slices)
            data = records.Command(
                collect_garbage=step, stamped_at_ms=member.unix_ms()
            ).SerializeToString()
            member.submit(Proposal(data, self.world.now_ms + 1_000, lambda outcome: None))

    def states(self) -> list[list[tuple[bytes, bytes]]]:
        """Returns every row of each member of the configuration."""
        configuration, states = self._configuration(), []
        for member in self.members:
            if member.id in (*configuration.voters, *configuration.learners):
                with member.machine.view() as view:
                    states.append(list(view.reader.scan(b"")))
        return states

    def delete_everything(self) -> None:
        """Deletes the volumes, and waits until none of their rows or slices is left."""

        def is_collected() -> bool:
            return self._everywhere(
                lambda view: not any(any(view.reader.scan(table)) for table in _TABLES_OF_VOLUMES)
            )

        for name in ("clone", "main"):
            request = ns.VolumeRequest(name=name, force=True)
            delete = records.VolumeCommand(principal=PRINCIPAL, request=request)
            self._propose_everywhere(
                records.Command(delete_volume=delete),
                lambda view, name=name: _volume(view, name) is None,
            )
        assert self.world.run_until(self.world.now_ms + HEAL_MS, is_collected), "garbage is left"


def _volume(view: StateView, name: str) -> ns.VolumeRecord | None:
    return catalog.find_volume(view.reader, PRINCIPAL.tenant_number, name)
