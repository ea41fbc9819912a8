"""The state that workloads and faults share: the cluster, its clients and the record."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Literal

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.chaos.client import RecordingClient
from tests.chaos.cluster import START_DEADLINE_S, ChaosCluster, Daemon
from tests.chaos.gateways.kafka import KafkaGateway
from tests.chaos.gateways.mount import SUBTREE, Mount
from tests.chaos.gateways.process import ROOT, VOLUME
from tests.chaos.gateways.s3 import S3Gateway
from tests.chaos.gateways.sql import SqlGateway
from tests.chaos.history import DiskLoss, Interval, Operation, SpaceSpec, Violation
from tests.chaos.key_window import KeyWindow

SPACES = (
    SpaceSpec("single", 1),
    *(SpaceSpec("mirror:2", quorum) for quorum in (2, 1)),
    *(SpaceSpec("mirror:3", quorum) for quorum in (3, 2, 1)),
    *(SpaceSpec("ec:2+1", quorum) for quorum in (3, 2)),
    *(SpaceSpec("ec:4+2", quorum) for quorum in (6, 5, 4)),
    SpaceSpec("ec:2+4", 3),  # Two write quorums need not share a node.
)
FILLER = SpaceSpec("mirror:3", 2, block_bytes=128 << 10, prefix="filler-")
"""The space whose large blocks make the cluster run full."""

HEAL_DEADLINE_S = 180.0
REPAIR_QUIET_S = 7.0
"""A node begins to repair within a few seconds of its return, and looks healthy until then."""
_HEAL_UNDER_LOAD_S = 20.0
_POLL_S = 0.25


class World:
    """Workloads use `clients`, `keys`, the gateways and `mounts`; faults use the rest."""

    def __init__(self, cluster: ChaosCluster, *, has_single_space: bool) -> None:
        self.cluster = cluster
        self.has_single_space = has_single_space
        """Data without redundancy keeps a slow node in service."""
        self.spaces = [it for it in SPACES if has_single_space or it.redundancy != "single"]
        self.all_spaces = [*self.spaces, FILLER]
        self.violations: list[Violation] = []
        """What faults have found themselves."""
        self.clients: list[RecordingClient] = []
        self.s3_gateways: list[S3Gateway] = []
        self.kafka_gateways: list[KafkaGateway] = []
        self.sql_gateways: list[SqlGateway] = []
        self.mounts: list[Mount] = []
        self.subtree_mounts: list[Mount] = []
        """Each of a volume of its own: one with durable closes, and one with `--write-back`."""
        self.intervals: list[Interval] = []
        self.keys = KeyWindow(self.now)
        self.history: list[Operation] = []
        self.disk_losses: list[DiskLoss] = []
        self.events: list[tuple[float, str]] = []
        self.recoveries_s: list[float] = []
        self.traffic_allowed = threading.Event()
        self.traffic_allowed.set()
        self._start_began_s = self._start_ended_s = -math.inf
        self._connections: list[holdfast.Cluster] = []
        self._began = time.monotonic()

    def open(self, can_mount: bool) -> None:
        """Creates the spaces, starts the gateways and connects the clients."""
        with self.cluster.connect("tcp") as connection:
            for spec in self.all_spaces:
                connection.space(
                    spec.name,
                    block_bytes=spec.block_bytes,
                    redundancy=spec.redundancy,
                    storage_class="durable",
                    write_quorum=spec.write_quorum,
                    create=True,
                    force=spec.disk_losses_tolerated < 1,
                )
        self.heal()
        self.recoveries_s.clear()
        self._start_gateways(can_mount)
        for name in ("tcp-1", "shm-1", "tcp-2"):
            connection = self.connect("shm" if name.startswith("shm") else "tcp")
            client = RecordingClient(name, connection, self.all_spaces, self.now, self.history)
            self.clients.append(client)
        self._began = time.monotonic()

    def _start_gateways(self, can_mount: bool) -> None:
        cluster = self.cluster
        with cluster.connect("tcp") as connection:
            connection.volume(VOLUME, create=True, redundancy="ec:4+2").mkdir(ROOT)
            # A gateway reads through shared memory only for a key that is not scoped.
            actions = ["read", "list", "write", "delete"]
            keys = [connection.keys.create(volumes=it, actions=actions) for it in (None, [VOLUME])]
        for number, key in enumerate(keys, 1):
            options = cluster.gateway_options()
            self.s3_gateways.append(
                S3Gateway(f"s3-{number}", cluster.folder, options, self.now, key)
            )
            self.kafka_gateways.append(
                KafkaGateway(f"kafka-{number}", cluster.folder, options, self.now)
            )
            self.sql_gateways.append(SqlGateway(f"sql-{number}", cluster.folder, options, self.now))
            if can_mount:
                options = cluster.tenant_options()
                self.mounts.append(Mount(f"mount-{number}", cluster.folder, options, self.now))
        if can_mount:
            self._add_subtree_mount("cached")
            self._add_subtree_mount("write-back", "--write-back")
        gateways = (
            *self.s3_gateways,
            *self.kafka_gateways,
            *self.sql_gateways,
            *self.mounts,
            *self.subtree_mounts,
        )
        for gateway in gateways:
            gateway.start()
        for gateway in gateways:
            gateway.wait_until_up()

    def _add_subtree_mount(self, name: str, *flags: str) -> None:
        cluster = self.cluster
        with cluster.connect("tcp") as connection:
            volume = connection.volume(name, create=True, redundancy="ec:4+2")
            volume.mkdir(SUBTREE)
            volume.mkdir(f"{SUBTREE}/{ROOT}")
        options = [*cluster.tenant_options(), *flags]
        self.subtree_mounts.append(Mount(f"mount-{name}", cluster.folder, options, self.now, name))

    def connect(
        self, transport: Literal["tcp", "shm"], timeouts: holdfast.Timeouts | None = None
    ) -> holdfast.Cluster:
        """Returns a connection that is closed with the world."""
        self._connections.append(self.cluster.connect(transport, timeouts))
        return self._connections[-1]

    def close(self) -> None:
        for gateway in (
            *self.mounts,
            *self.subtree_mounts,
            *self.s3_gateways,
            *self.kafka_gateways,
            *self.sql_gateways,
        ):
            gateway.close()
        for connection in self._connections:
            connection.close()

    def now(self) -> float:
        """Seconds since the workloads began."""
        return time.monotonic() - self._began

    def note(self, event: str) -> None:
        """Adds an event to the timeline and prints it."""
        self.events.append((self.now(), event))
        print(f"{self.now():8.3f}  {event}", flush=True)

    @contextmanager
    def interval(self, cause: str) -> Iterator[None]:
        """Records how long the block took, to explain the calls that failed meanwhile."""
        start_s = self.now()
        try:
            yield
        finally:
            self.intervals.append(Interval(cause, start_s, self.now()))

    def hold(self, seconds: float) -> None:
        """Lets the workloads meet the present state of the cluster."""
        threading.Event().wait(seconds)

    def kill(self, *daemons: holdfast.DaemonProcess) -> None:
        self.note(f"kill -9 {_names(daemons)}")
        for daemon in daemons:
            daemon.check_running()
            daemon.kill()

    def start(self, *data_nodes: Daemon) -> None:
        """Starts data nodes and waits until they serve."""
        self.note(f"start {_names(data_nodes)}")
        self._start_began_s = self.now()
        for daemon in data_nodes:
            daemon.start()
        for daemon in data_nodes:
            wait_for(f"the start of {daemon.name}", daemon.is_ready, START_DEADLINE_S)
        self._start_ended_s = self.now()

    def heal(self, quiet_s: float = 0.5) -> None:
        """Waits until the cluster has looked healthy for `quiet_s`, and records how long it took.

        If that takes long, the workloads are paused, because a survey can count writes in flight
        as chunks to rebuild. Raises DeadlineExceeded, or Unavailable if a daemon has ended.
        """
        began_s = healthy_since_s = self.now()
        # If the fault ended with the start of a node, that start is part of the recovery.
        undone_s = self._start_began_s if began_s < self._start_ended_s + _POLL_S else began_s
        problem = ""
        try:
            while self.now() < began_s + HEAL_DEADLINE_S:
                if found := self.cluster.unhealthy():
                    problem, healthy_since_s = found, self.now()
                elif self.now() >= healthy_since_s + quiet_s:
                    return
                if healthy_since_s > began_s + _HEAL_UNDER_LOAD_S:
                    self.traffic_allowed.clear()
                self.hold(_POLL_S)
        finally:
            self.recoveries_s.append(healthy_since_s - undone_s)
            self.traffic_allowed.set()
        raise holdfast.DeadlineExceeded(
            f"the cluster did not heal within {HEAL_DEADLINE_S:g} s: {problem}"
        )


def _names(daemons: tuple[holdfast.DaemonProcess, ...]) -> str:
    return ", ".join(daemon.name for daemon in daemons)
