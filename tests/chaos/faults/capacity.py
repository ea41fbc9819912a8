"""The cluster runs full and is freed again."""

from __future__ import annotations

from random import Random

import holdfast
from tests.chaos.client import BATCH_MAX
from tests.chaos.cluster import FLASH_MIB
from tests.chaos.world import FILLER, World

_FILL_DEADLINE_S = 30.0
_FREE_DEADLINE_S = 90.0
_FAILED_BATCHES_MAX = 4


def run_full(world: World, random: Random) -> None:
    client = random.choice(world.clients)
    world.heal()
    world.note("fill the cluster")
    blocks_max = len(world.cluster.data_nodes) * (FLASH_MIB << 20) // FILLER.block_bytes
    end_s = world.now() + _FILL_DEADLINE_S
    keys: list[str] = []
    stored = failed_batches = 0
    while failed_batches < _FAILED_BATCHES_MAX and len(keys) < blocks_max and world.now() < end_s:
        batch = [f"fill-{len(keys) + index}" for index in range(BATCH_MAX // 2)]
        keys += batch
        puts = client.put(FILLER, batch, [world.keys.new_value(FILLER, key) for key in batch])
        kept = sum(put.acknowledged for put in puts)
        stored += kept
        failed_batches = failed_batches + 1 if kept < len(batch) // 4 else 0
    state = "full" if failed_batches == _FAILED_BATCHES_MAX else "still not full"
    world.note(f"the cluster is {state} after {stored * FILLER.block_bytes >> 20} MiB")
    world.hold(random.uniform(2, 4))
    for first in range(0, len(keys), 4 * BATCH_MAX):
        client.get(FILLER, keys[first : first + BATCH_MAX])
    end_s = world.now() + _FREE_DEADLINE_S
    while keys and world.now() < end_s:
        deletes = client.delete(FILLER, keys[:BATCH_MAX])
        failed = [delete.key for delete in deletes if not delete.acknowledged]
        keys = keys[BATCH_MAX:] + failed
        world.hold(0.1 if failed else 0)
    if keys:
        raise holdfast.DeadlineExceeded(
            f"{len(keys)} blocks of the full cluster were not deleted within {_FREE_DEADLINE_S:g} s"
        )
    world.note("the cluster is freed")
