"""Reads of all keys, including those that nobody writes any more."""

from __future__ import annotations

from random import Random

from tests.chaos.workloads.interface import Workload


class Audit(Workload):
    pause_s = 0.08

    def step(self, random: Random) -> None:
        client = random.choice(self.world.clients)
        read = client.get if random.random() < 0.75 else client.exists
        read(random.choice(self.world.spaces), self.world.keys.any_used(random, 24))
