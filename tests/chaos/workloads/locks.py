"""Both mounts count under `flock` and `fcntl` locks, and race to create files with O_EXCL."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from random import Random

from tests.chaos.gateways import mount_calls
from tests.chaos.gateways.models import Increment, lost_increment
from tests.chaos.gateways.mount import Mount
from tests.chaos.gateways.process import ROOT, VOLUME, CallFailed
from tests.chaos.history import Violation
from tests.chaos.workloads.interface import Workload
from tests.chaos.world import World

_LOCKS = ("flock", "lockf")
"""Each kind has its own counter, because they do not exclude each other."""


class Locks(Workload):
    pause_s = 0.1

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.threads = 3 if world.mounts else 0
        self._increments: dict[str, list[Increment]] = {lock: [] for lock in _LOCKS}
        self._claims: list[str] = []
        volume = world.connect("tcp").volume(VOLUME)
        for lock in _LOCKS:
            volume.put(f"{ROOT}/counter-{lock}", bytes(8))

    def step(self, random: Random) -> None:
        mount, claim = random.choice(self.world.mounts), f"claim-{len(self._claims)}"
        with suppress(CallFailed):
            if mount.call(mount_calls.claim, claim):
                self._claims.append(claim)
            elif random.random() < 0.2:  # The call that created it may have failed.
                self._claims.append("")
        self._increment(mount, random.choice(_LOCKS), random.uniform(0, 0.4))

    def _increment(self, mount: Mount, lock: str, hold_s: float) -> bool:
        start_s = self.world.now()
        try:
            count = mount.call(mount_calls.increment, f"counter-{lock}", lock, hold_s)
        except CallFailed:
            return False
        self._increments[lock].append(Increment(count, start_s, self.world.now(), mount.name))
        return True

    def shortfalls(self) -> list[tuple[str, str]]:
        unused = [lock for lock in _LOCKS if self.threads and not self._increments[lock]]
        return [(lock, "no increment succeeded") for lock in unused]

    def check(self) -> list[Violation]:
        """A last increment through each mount shows that no lock is left behind."""
        violations = []
        for lock, increments in self._increments.items():
            violations += [
                Violation("unusable", f"{mount.name} cannot increment the counter", lock)
                for mount in self.world.mounts
                if not self._increment(mount, lock, 0)
            ]
            if pair := lost_increment(increments):
                violations.append(Violation("lost_update", f"{pair[0]}, and {pair[1]}", lock))
        violations += [
            Violation("two_creators", f"{count} calls with O_EXCL created it", claim)
            for claim, count in Counter(self._claims).items()
            if claim and count > 1
        ]
        return violations
