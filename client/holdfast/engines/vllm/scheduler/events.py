"""vLLM's KV events for blocks that were stored in the cluster, for cache-aware routers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from vllm.distributed.kv_events import BlockStored
from vllm.v1.core.kv_cache_utils import maybe_convert_block_hash

from holdfast.engines._core.counters import Counters
from holdfast.engines.vllm.model.layout import Layout
from holdfast.engines.vllm.scheduler.spaces import Spaces
from holdfast.engines.vllm.step import Blocks

MEDIUM = "STORAGE"


class Events:
    """Tells routers which blocks this engine has stored."""

    def __init__(self, spaces: Spaces, layout: Layout, counters: Counters) -> None:
        self._layout = layout

    def take(self, stored: Sequence[tuple[Any, Blocks]], generation: int) -> list[Any]:
        """Returns the events to publish. stored: the blocks stored since the last call."""
        return [stored_event(request, blocks, self._layout) for request, blocks in stored]


def stored_event(request: Any, blocks: Blocks, layout: Layout) -> Any:
    """Returns the event for `blocks` of `request`, with the hashes of vLLM's own events."""
    tokens = layout.groups[blocks.group].block_tokens
    ratio = tokens // layout.hash_tokens
    first, end = blocks.first_position, blocks.first_position + len(blocks.ids)

    def hash_of(place: int) -> Any:
        return maybe_convert_block_hash(request.block_hashes[(place + 1) * ratio - 1])

    # A router would take these blocks for those of the plain tokens: they are named by hash only.
    plain = not (request.cache_salt or request.mm_features) and request.prompt_embeds is None
    adapter = request.lora_request
    return BlockStored(
        block_hashes=[hash_of(place) for place in range(first, end)],
        parent_block_hash=hash_of(first - 1) if first else None,
        token_ids=list(request.all_token_ids[first * tokens : end * tokens]) if plain else [],
        block_size=tokens,
        lora_id=None if adapter is None else adapter.adapter_id,
        medium=MEDIUM,
        lora_name=None if adapter is None else adapter.name,
        group_idx=blocks.group,
        locality="REMOTE",
    )
