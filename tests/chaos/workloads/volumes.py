"""Files, snapshots and clones of volumes, and the return of their space."""

from __future__ import annotations

from collections import Counter
from functools import partial
from queue import SimpleQueue
from random import Random

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.chaos.checker import ACKNOWLEDGED_MIN
from tests.chaos.cluster import GC_GRACE_S, START_DEADLINE_S
from tests.chaos.gateways.process import VOLUME
from tests.chaos.history import Violation
from tests.chaos.volume_user import VolumeUser
from tests.chaos.workloads.interface import Workload
from tests.chaos.world import World

_VOLUMES = {"mirrored": ("mirror:3", "shm"), "coded": ("ec:4+2", "tcp")}
_TIMEOUTS = holdfast.Timeouts(metadata_s=1.5, file_s=3)
"""Shorter than an election, so that outcomes become unknown."""
_RECLAIM_DEADLINE_S = 120.0


class Volumes(Workload):
    threads = len(_VOLUMES)
    pause_s = 0.06

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._cluster = world.connect("tcp")
        self._users = []
        self._idle: SimpleQueue[VolumeUser] = SimpleQueue()
        for name, (redundancy, transport) in _VOLUMES.items():
            self._cluster.volume(name, create=True, redundancy=redundancy)
            opening = partial(self._open, world.connect(transport, _TIMEOUTS), name)
            self._users.append(wait_for(f"opening volume {name}", opening, START_DEADLINE_S))
            self._idle.put(self._users[-1])

    def _open(self, cluster: holdfast.Cluster, name: str) -> VolumeUser | None:
        try:
            return VolumeUser(cluster, name, self.world.now, GC_GRACE_S)
        except (holdfast.Unavailable, holdfast.DeadlineExceeded):
            return None

    def step(self, random: Random) -> None:
        user = self._idle.get_nowait()
        try:
            user.step(random)
        finally:
            self._idle.put(user)

    def outcomes(self) -> Counter[str]:
        return sum((user.outcomes for user in self._users), Counter())

    def shortfalls(self) -> list[tuple[str, str]]:
        short = (user for user in self._users if user.changes < ACKNOWLEDGED_MIN)
        return [(user.name, f"only {user.changes} changes were acknowledged") for user in short]

    def check(self) -> list[Violation]:
        """Reads everything, and then deletes it."""
        violations = []
        for user in self._users:
            user.verify()
            violations += user.violations
        mounted = [mount.volume for mount in self.world.subtree_mounts]
        for name in self._cluster.volumes():
            if name in (*_VOLUMES, VOLUME, *mounted):
                _empty(self._cluster.volume(name))
            else:
                self._cluster.delete_volume(name, force=True)
        return violations

    def check_last(self) -> list[Violation]:
        """The volumes still exist, so only garbage collection can remove their chunks."""
        for spec in self.world.all_spaces:
            self._cluster.delete_space(spec.name)
        self.world.note("wait for the space of the deleted files")
        end_s = self.world.now() + _RECLAIM_DEADLINE_S
        while used := self._used_bytes():
            if self.world.now() > end_s:
                message = f"bytes in use {_RECLAIM_DEADLINE_S:g} s after deleting all: {used}"
                return [Violation("space_leaked", message)]
            self.world.hold(0.5)
        return []

    def _used_bytes(self) -> dict[str, int]:
        nodes = self.world.cluster.admin.list_nodes().nodes
        return {it.host: it.load.durable_used_bytes for it in nodes if it.load.durable_used_bytes}


def _empty(volume: holdfast.Volume) -> None:
    for snapshot in volume.snapshots():
        volume.delete_snapshot(snapshot.name.partition("@")[2])
    for upload in list(volume.uploads()):
        upload.abort()
    for entry in list(volume.list()):
        volume.delete(entry.path, recursive=True)
