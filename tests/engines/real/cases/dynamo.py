"""Dynamo's KV indexer reads the connector's events: those of a real vLLM, and of newer sources."""

from __future__ import annotations

import itertools
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from holdfast.local_cluster.waiting import wait_for
from tests.engines.real.bed import ROOT, Bed, Driven
from tests.engines.real.row import Case, Row
from tests.engines.real.stored_blocks import StoredBlocks
from tests.engines.real.tiny_model import prompt
from tests.engines.real.verdict import Verdict
from tests.engines.real.vllm_engine import BLOCK_TOKENS, EngineSpec, Prompt, VllmEngine

SOURCES = ROOT / "build" / "engines" / "vllm-sources"
ENGINE_WORKER, DRIVER_WORKER = "1", "2"
BLOCKS = 6
INDEXED_S = 90.0


@dataclass(frozen=True, slots=True)
class WithEvents(EngineSpec):
    """An engine that publishes KV events."""

    endpoint: str = ""

    def arguments(self) -> dict[str, Any]:
        """Keyword arguments of `vllm.LLM`."""
        events = {"enable_kv_cache_events": True, "endpoint": self.endpoint}
        return {**EngineSpec.arguments(self), "kv_events_config": events}


class Indexer:
    """The driver of Dynamo's indexer."""

    def __init__(self, driven: Driven) -> None:
        self._driven = driven
        driven.next_result()

    def publish(self, batch: str) -> None:
        """Publishes an encoded batch as the driver's own worker."""
        self._driven.say({"do": "publish", "batch": batch})
        self._driven.next_result()

    def blocks(self, worker: str, tokens: Sequence[int]) -> tuple[int, int]:
        """Returns the blocks of a prompt that the worker has on its GPU, and down to its disk."""
        self._driven.say({"do": "query", "tokens": list(tokens)})
        found = self._driven.next_result().get(worker, {})
        return found.get("gpu", 0) // BLOCK_TOKENS, found.get("disk", 0) // BLOCK_TOKENS

    def wait(
        self,
        worker: str,
        tokens: Sequence[int],
        expected: tuple[int, int],
        step: Callable[[], object] = lambda: None,
    ) -> None:
        """Calls `step` until `blocks` returns `expected`. Raises DeadlineExceeded."""

        def matches() -> bool:
            step()
            return self.blocks(worker, tokens) == expected

        wait_for(f"a match of {expected} blocks on the GPU and on disk", matches, INDEXED_S)


def run(bed: Bed) -> Iterator[Row]:
    """One indexer for all rows."""
    # A Unix socket's path must be short.
    with tempfile.TemporaryDirectory() as folder:
        request = {"folder": folder, "block_tokens": BLOCK_TOKENS}
        driven = bed.start("dynamo", "dynamo_indexer", request)
        try:
            indexer = Indexer(driven)
            yield from _versions(bed, indexer)
            kv = bed.fleet.kv(space="dynamo")
            spec = WithEvents(
                bed.fleet.full, kv, blocks=32, length=512, endpoint=f"ipc://{folder}/1"
            )
            yield _engine(bed, indexer, bed.fleet.changing(spec))
        finally:
            driven.close()


def _versions(bed: Bed, indexer: Indexer) -> Iterator[Row]:
    for seed, sources in enumerate(sorted(SOURCES.glob("*")), 700):
        tokens = prompt(seed, 4 * BLOCK_TOKENS + 5)
        environment = {"PYTHONPATH": f"{sources}:{ROOT}"}
        request = {"kv": bed.reach, "tokens": tokens}
        result = bed.drive("vllm", "dynamo_events", request, env=environment)
        verdict = Verdict(f"vllm {result['version']}: events, indexed by Dynamo")
        verdict.all_equal(result["checks"])
        # The window group's four blocks must not count. The full group has two, then three.
        for name, blocks in (("stored", 2), ("stored again", 3), ("reset", 0)):
            indexer.publish(result["batches"][name])
            indexer.wait(DRIVER_WORKER, tokens, (0, blocks))
        yield verdict.row()


def _engine(bed: Bed, indexer: Indexer, engine: VllmEngine) -> Row:
    verdict = Verdict("dynamo_follows_stores_evictions_and_resets")
    seeds = itertools.count(800)

    def serve(blocks: int) -> list[int]:
        tokens = prompt(next(seeds), blocks * BLOCK_TOKENS + 1)
        engine.generate([Prompt(tokens)], max_tokens=1)
        return tokens

    def seen() -> bool:
        return indexer.blocks(ENGINE_WORKER, serve(1))[0] > 0

    # A subscriber misses what is published before it has connected.
    wait_for("the indexer's subscription", seen, INDEXED_S)
    puts = len(engine.puts())
    tokens = serve(BLOCKS)
    indexer.wait(ENGINE_WORKER, tokens, (BLOCKS, BLOCKS))
    keys = [put for put in engine.puts()[puts:] if len(put["keys"]) == BLOCKS]
    stored = StoredBlocks.of_puts(bed.fleet.client, keys)
    indexer.wait(ENGINE_WORKER, tokens, (0, BLOCKS), lambda: serve(BLOCKS + 1))
    verdict.saw("on disk after the engine's own eviction")
    verdict.equal("blocks in the cluster", stored.space.match(stored.keys), BLOCKS)
    stored.space.delete(stored.keys[2:])
    indexer.wait(ENGINE_WORKER, tokens, (0, 2), lambda: serve(0))
    verdict.saw("shorter after a removal from the cluster")
    engine.reset(connector=True)
    indexer.wait(ENGINE_WORKER, tokens, (0, 0), lambda: serve(0))
    verdict.saw("gone after a reset")
    return verdict.row()


CASES = [Case("dynamo", "dynamo", run)]
