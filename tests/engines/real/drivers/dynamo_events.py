"""Compares the connector's KV events with those that vLLM's block pool emits for the same blocks.

Reads one line of JSON. Returns what each check saw and expected, and encoded event batches.
"""

from __future__ import annotations

import inspect
import json
import sys
from typing import Any

import msgspec
import vllm
from vllm.distributed.kv_events import KVEventBatch
from vllm.lora.request import LoRARequest
from vllm.multimodal.inputs import MultiModalFeatureSpec, PlaceholderRange
from vllm.utils.hashing import sha256_cbor
from vllm.v1.core.block_pool import BlockPool
from vllm.v1.core.kv_cache_utils import get_request_block_hasher, init_none_hash
from vllm.v1.request import Request

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines.vllm.model.layout import Layout
from holdfast.engines.vllm.scheduler.events import Events
from holdfast.engines.vllm.scheduler.groups import KvGroup
from holdfast.engines.vllm.scheduler.spaces import Spaces
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.step import Blocks
from tests.engines.real.driven import RESULT
from tests.engines.real.vllm_engine import BLOCK_TOKENS

BLOCKS = 4
"""Of the prompt that the case passes."""
LOOKAHEAD = "num_hash_lookahead_tokens"
IMAGE = MultiModalFeatureSpec(None, "image", "ab" * 32, PlaceholderRange(2 * BLOCK_TOKENS + 1, 40))
REQUESTS: dict[str, dict[str, Any]] = {
    "text": {},
    "salt": {"cache_salt": "team"},
    "adapter": {"lora_request": LoRARequest("adapter", 7, "adapters/seven")},
    "image": {"mm_features": [IMAGE]},
}
Checks = dict[str, tuple[Any, Any]]


def request_of(tokens: list[int], layout: Layout, **more: Any) -> Any:
    """Returns a request with vLLM's block hashes."""
    lookahead = {LOOKAHEAD: layout.lookahead_tokens} if layout.lookahead_tokens else {}
    hasher = get_request_block_hasher(layout.hash_tokens, sha256_cbor, **lookahead)
    params = vllm.SamplingParams(max_tokens=1)
    return Request("request", tokens, params, None, block_hasher=hasher, **more)


def blocks_of(first: int, end: int, group: int = 0) -> Blocks:
    """Returns the blocks from position `first` up to `end`."""
    places = range(first, end)
    return Blocks(group, tuple(bytes([place]) for place in places), tuple(places), first)


def own_events(request: Any, layout: Layout) -> list[Any]:
    """Returns vLLM's events for the request's first block and for the others."""
    lookahead = {LOOKAHEAD: layout.lookahead_tokens} if layout.lookahead_tokens else {}
    pool = BlockPool(BLOCKS + 1, True, layout.hash_tokens, True, **lookahead)
    blocks = pool.get_new_blocks(BLOCKS)
    for first, end in ((0, 1), (1, BLOCKS)):
        pool.cache_full_blocks(request, blocks, first, end, BLOCK_TOKENS, 0)
    return list(pool.take_events())


def comparisons(tokens: list[int], spaces: Spaces, lookaheads: list[int]) -> Checks:
    """Only the medium differs, and the group's kind, which vLLM adds later."""
    checks: Checks = {}
    for lookahead in lookaheads:
        for hash_tokens in (BLOCK_TOKENS, BLOCK_TOKENS // 2):
            layout = Layout((KvGroup(0, BLOCK_TOKENS),), BLOCK_TOKENS, hash_tokens, lookahead)
            for kind, more in REQUESTS.items():
                request = request_of(tokens, layout, **more)
                stored = [(request, blocks_of(0, 1)), (request, blocks_of(1, BLOCKS))]
                seen = Events(spaces, layout, Counters()).take(stored, 0)
                changed = {"medium": "STORAGE", "kv_cache_spec_kind": "full_attention"}
                own = own_events(request, layout)
                expected = [msgspec.structs.replace(event, **changed) for event in own]
                name = f"{kind}, hashes of {hash_tokens} tokens, lookahead {lookahead}"
                checks[name] = ((len(seen), repr(seen)), (2, repr(expected)))
    return checks


def life_cycle(tokens: list[int], spaces: Spaces, lookahead: int) -> dict[str, list[Any]]:
    """Returns the events of a hybrid model whose blocks are stored, stored again and reset."""
    groups = (KvGroup(0, BLOCK_TOKENS, "window", 2 * BLOCK_TOKENS), KvGroup(1, BLOCK_TOKENS))
    layout = Layout(groups, BLOCK_TOKENS, BLOCK_TOKENS, lookahead)
    request, events = request_of(tokens, layout), Events(spaces, layout, Counters())
    window, head = blocks_of(0, BLOCKS), blocks_of(0, 2, group=1)
    return {
        "stored": events.take([(request, window), (request, head)], 0),
        "stored again": events.take([(request, blocks_of(1, BLOCKS - 1, group=1))], 0),
        "reset": events.take([], 1),
    }


def main() -> None:
    """Runs every check."""
    asked = json.loads(sys.stdin.readline())
    init_none_hash(sha256_cbor)
    lookaheads = [0, 2] if LOOKAHEAD in inspect.signature(BlockPool).parameters else [0]
    connection = Connection(VllmSettings.of(asked["kv"]), Counters())
    checks = comparisons(asked["tokens"], Spaces(connection), lookaheads)
    batches = life_cycle(asked["tokens"], Spaces(connection), lookaheads[-1])
    connection.close()
    summary = [
        (type(event).__name__, event.group_idx, len(event.block_hashes))
        for event in (*batches["stored again"], *batches["reset"])
    ]
    expected = [("BlockRemoved", 1, 1), ("BlockStored", 1, 2), ("BlockRemoved", 1, 3)]
    checks["one removal for each announcement"] = (summary, expected)
    encoded = {
        name: msgspec.msgpack.encode(KVEventBatch(0.0, events, 0)).hex()
        for name, events in batches.items()
    }
    print(RESULT + json.dumps({"version": vllm.__version__, "checks": checks, "batches": encoded}))


if __name__ == "__main__":
    main()
