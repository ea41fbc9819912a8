"""Keys are put, deleted seconds later, put again seconds after that, and then only read.

The delete and the second put meet different sets of nodes, and no further delete excuses a loss.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from random import Random

from tests.chaos.history import SpaceSpec
from tests.chaos.workloads.interface import Workload
from tests.chaos.world import World

_BATCH_KEYS = 10
_BATCHES_MAX = 50
"""Batches of one space. A longer run uses their keys again."""
_UNDER_WAY_MAX = 100
_PUT_ATTEMPTS_MAX = 6


class Revival(Workload):
    pause_s = 0.02

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._batches: Counter[SpaceSpec] = Counter()
        self._under_way: dict[Iterator[float], float] = {}
        """The life of each batch, with the time of its next call."""
        self._next_batch_s = 0.0

    def step(self, random: Random) -> None:
        now_s = self.world.now()
        if now_s >= self._next_batch_s and len(self._under_way) < _UNDER_WAY_MAX:
            self._next_batch_s = now_s + 0.3
            self._under_way[self._life(random, random.choice(self.world.spaces))] = now_s
        life = min(self._under_way, key=self._under_way.__getitem__, default=None)
        if life is None or self._under_way[life] > now_s:
            return
        del self._under_way[life]
        if (wait_s := next(life, None)) is not None:
            self._under_way[life] = self.world.now() + wait_s

    def _life(self, random: Random, space: SpaceSpec) -> Iterator[float]:
        """Makes the calls of one batch, and yields the seconds to wait between them."""
        clients, window = self.world.clients, self.world.keys
        batch = self._batches[space] % _BATCHES_MAX
        self._batches[space] += 1
        keys = [f"revived-{batch}-{index}" for index in range(_BATCH_KEYS)]
        random.choice(clients).put(space, keys, [window.same_value(space, key) for key in keys])
        yield random.uniform(3, 10)
        random.choice(clients).delete(space, keys)
        yield random.uniform(1, 8)
        for key in random.sample(keys, 2):
            window.new_value(space, key)
        missing = keys
        for _ in range(_PUT_ATTEMPTS_MAX):
            values = [window.same_value(space, key) for key in missing]
            puts = random.choice(clients).put(space, missing, values)
            missing = [put.key for put in puts if not put.acknowledged]
            if not missing:
                break
            yield 1
        yield random.uniform(1, 8)
        random.choice(clients).get(space, keys)
