"""vLLM passes on session ids and KV hints, and the cluster retains their prompts."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from dataclasses import replace

from holdfast.local_cluster.waiting import wait_for
from tests.engines.real.bed import Bed
from tests.engines.real.row import Case, Row
from tests.engines.real.stored_blocks import StoredBlocks
from tests.engines.real.tiny_model import prompt
from tests.engines.real.verdict import Verdict
from tests.engines.real.vllm_engine import Counted, Prompt, VllmEngine
from tests.support.engines.advice import hints

QUOTA_BYTES = 16 << 20
"""On each node: the least that a tenant can have."""
BLOCKS = 10
"""Of each prompt. Generated tokens fill the last one."""
WAIT_S = 120.0
_SEEDS = itertools.count(7_000)


def flood(bed: Bed) -> Iterator[Row]:
    """The engine has no prefix cache of its own, so only the cluster can serve a hit."""
    bed.cluster.admin.set_tenant_limit(bed.cluster.tenant, QUOTA_BYTES)
    try:
        yield from _flood(bed, bed.fleet.load)
    finally:
        bed.cluster.admin.set_tenant_limit(bed.cluster.tenant, 0)


def _flood(bed: Bed, engine: VllmEngine) -> Iterator[Row]:
    fleet = bed.fleet
    session, leased, released, control = (Prompt(prompt(next(_SEEDS), 300)) for _ in range(4))
    verdict = Verdict("vllm: retained prompts survive a flood of other prompts")
    counted = Counted(engine)
    asked = [
        replace(session, session="agent"),
        replace(leased, parameters={"kv_hints": hints("retain", lease_id="tool", ttl_s=900)}),
    ]
    expected = engine.generate(asked)
    _wait(counted, "retain_blocks_good", 2 * BLOCKS)
    ended = fleet.stored(engine, [replace(released, parameters={"session_id": "ended"})])
    _wait(counted, "retain_blocks_good", 3 * BLOCKS)
    plain = fleet.stored(engine, [control])

    def flood_until_evicted(what: str, blocks: StoredBlocks) -> None:
        def is_evicted() -> bool:
            engine.generate([Prompt(prompt(next(_SEEDS), 256)) for _ in range(8)], 1)
            return not blocks.space.exists(blocks.keys).count

        wait_for(f"the eviction of {what}", is_evicted, WAIT_S)

    flood_until_evicted("the prompt that nobody retains", plain)
    verdict.holds("the third prompt is stored until its release", ended.are_stored())
    last = Prompt(prompt(next(_SEEDS), 8), session="ended", action="holdfast.release")
    engine.generate([last], 1)
    _wait(counted, "release_blocks_good", BLOCKS)
    flood_until_evicted("the released prompt", ended)
    verdict.saw(f"a flood of {counted.grown()['save_blocks_good']:.0f} blocks")
    counted = Counted(engine)
    verdict.outputs(engine.generate([session, leased]), expected)
    verdict.hits_of(counted, session.hit_tokens + leased.hit_tokens)
    verdict.equal("hits of the prompt that was never retained", fleet.hits(engine, control), 0)
    verdict.equal("hits of the released prompt", fleet.hits(engine, released), 0)
    yield verdict.row()


def _wait(counted: Counted, counter: str, blocks: int) -> None:
    wait_for(f"{blocks} of {counter}", lambda: counted.grown().get(counter, 0) >= blocks, WAIT_S)


CASES = [Case("vllm-sessions", "vllm", flood, core=True)]
