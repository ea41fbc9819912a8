"""Batches of puts, gets, deletes and lookups, with retries of unacknowledged writes."""

from __future__ import annotations

from random import Random

from tests.chaos.history import SpaceSpec
from tests.chaos.workloads.interface import Workload


class Mixed(Workload):
    threads = 5

    def step(self, random: Random) -> None:
        client, space = random.choice(self.world.clients), random.choice(self.world.spaces)
        keys = self.world.keys.active(random, random.choice((1, 4, 8, 12)))
        kind = random.choices(("put", "delete", "get", "exists"), (8, 3, 6, 2))[0]
        if kind == "get":
            client.get(space, keys)
        elif kind == "exists":
            client.exists(space, keys)
        else:
            if kind == "put":
                writes = client.put(space, keys, self._values(random, space, keys))
            else:
                writes = client.delete(space, keys)
            failed = [write.key for write in writes if not write.acknowledged]
            if failed and random.random() < 0.3:
                other = random.choice(self.world.clients)
                other.put(space, failed, self._values(random, space, failed))

    def _values(self, random: Random, space: SpaceSpec, keys: list[str]) -> list[int]:
        window = self.world.keys
        return [
            window.same_value(space, key) if random.random() < 0.8 else window.new_value(space, key)
            for key in keys
        ]
