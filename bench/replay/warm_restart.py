"""The whole cluster is stopped and started again: what is still a hit right after it?"""

from __future__ import annotations

import numpy as np

import holdfast
from bench.replay.contents import is_right, keys_of
from bench.replay.ledger import Ledger
from bench.replay.plan import Plan
from bench.replay.trace import Trace

BATCH_BLOCKS = 32
BYTES_READ_MAX = 1 << 30


def warm_restart(local: holdfast.LocalCluster, trace: Trace, plan: Plan, ledger: Ledger) -> float:
    """The part of the blocks stored before that is read back, byte for byte, right after it.

    As many blocks of the trace as make a gibibyte are asked for.
    """
    distinct = tuple(sorted({block for request in trace.requests for block in request}))
    with local.connect(timeouts=plan.timeouts) as cluster:
        there = cluster.space("replay").exists(keys_of(distinct)).mask
    stored = [block for block, hit in zip(distinct, there, strict=True) if hit]
    step = max(1, len(stored) * plan.block_bytes // BYTES_READ_MAX)
    asked = stored[::step]
    local.restart()
    with local.connect(timeouts=plan.timeouts) as cluster:
        return _hits(cluster.space("replay"), asked, plan.block_bytes, ledger) / max(1, len(asked))


def _hits(space: holdfast.Space, blocks: list[int], block_bytes: int, ledger: Ledger) -> int:
    region = space.allocate(BATCH_BLOCKS * block_bytes)
    memory = np.frombuffer(region.memory, dtype=np.uint8).reshape(BATCH_BLOCKS, -1)
    scratch = np.empty(block_bytes, np.uint8)
    hits = 0
    for first in range(0, len(blocks), BATCH_BLOCKS):
        batch = tuple(blocks[first : first + BATCH_BLOCKS])
        result = space.get(keys_of(batch), region.blocks(block_bytes, range(len(batch))))
        for place, block in enumerate(batch):
            if result.hit_mask[place]:
                hits += 1
                ledger.wrong_blocks += not is_right(block, memory[place], scratch)
    return hits
