"""All clients write the same keys at the same moment, then read them."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random
from threading import Barrier

from tests.chaos.workloads.interface import Workload
from tests.chaos.world import World

_STEP_DEADLINE_S = 60


class Racing(Workload):
    pause_s = 0.15

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._racers = ThreadPoolExecutor(len(world.clients), "racer")

    def step(self, random: Random) -> None:
        clients, window, space = (
            self.world.clients,
            self.world.keys,
            random.choice(self.world.spaces),
        )
        keys = window.active(random, random.choice((1, 3)))
        if random.random() < 0.7:
            random.choice(clients).delete(space, keys)
        writes = []
        for client in clients:
            if random.random() < 0.2:
                writes.append(partial(client.delete, space, keys))
            else:
                value = window.same_value if random.random() < 0.25 else window.new_value
                writes.append(partial(client.put, space, keys, [value(space, key) for key in keys]))
        together = Barrier(len(writes), timeout=_STEP_DEADLINE_S)

        def race(write: Callable[[], object]) -> None:
            together.wait()
            write()

        list(self._racers.map(race, writes, timeout=_STEP_DEADLINE_S))
        for client in random.sample(clients, 2):
            client.get(space, keys)
