"""vLLM's KV events for the blocks that an engine stores in the cluster, for cache-aware routers.

The events have no `locality`, because Dynamo ignores those that are marked as remote.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from vllm.distributed.kv_events import BlockRemoved, BlockStored
from vllm.v1.core import kv_cache_utils

from holdfast.engines._core.counters import Counters
from holdfast.engines.vllm.model.layout import Layout
from holdfast.engines.vllm.scheduler.announced import AnnouncedBlocks, BlockName
from holdfast.engines.vllm.scheduler.groups import stored_groups
from holdfast.engines.vllm.scheduler.spaces import Spaces
from holdfast.engines.vllm.step import Blocks

MEDIUM = "STORAGE"
_SPEC_KINDS = {
    "full": "full_attention",
    "window": "sliding_window",
    "chunk": "chunked_local_attention",
    "state": "mamba",
}
"""vLLM's names for the kinds of KV groups."""


class Events:
    """Tells routers which blocks this engine has stored, and which of those are gone."""

    def __init__(self, spaces: Spaces, layout: Layout, counters: Counters) -> None:
        self._layout = layout
        self._counters = counters
        self._announced = AnnouncedBlocks(spaces, counters)
        self._generation = 0
        # Announce only full-attention groups. Routers treat a block of any group as part of the
        # prefix, so sparse window and state blocks would add false matches or cut real ones short.
        full = [group for group in layout.groups if group.kind == "full"]
        self._groups = {group.number for group in full or stored_groups(layout.groups)}

    def take(self, stored: Sequence[tuple[Any, Blocks]], generation: int) -> list[Any]:
        """Returns the events to publish, in order.

        Args:
            stored: The blocks stored since the last call, with their requests.
            generation: Changes when the engine stops using the keys of all earlier blocks.
        """
        events = []
        if generation != self._generation:
            self._generation = generation
            events += _removed_events(self._announced.take_all())
        events += _removed_events(self._announced.take_gone())
        for request, blocks in stored:
            if blocks.group in self._groups:
                events += self._announce(stored_event(request, blocks, self._layout), blocks)
        return events + _removed_events(self._announced.take_excess())

    def _announce(self, event: Any, blocks: Blocks) -> list[Any]:
        names = [(blocks.group, block_hash) for block_hash in event.block_hashes]
        # Withdraw a block before announcing it again, as Dynamo needs one removal per announcement.
        repeated = [name for name in names if name in self._announced]
        parent = (blocks.group, event.parent_block_hash) if blocks.first_position else None
        for name, key in zip(names, blocks.keys, strict=True):
            self._announced.add(name, parent, key)
            parent = name
        self._counters.add("event_blocks_stored", len(names))
        return [*_removed_events(repeated), event]


def stored_event(request: Any, blocks: Blocks, layout: Layout) -> Any:
    """Returns the event for `blocks` of `request`. It describes them as vLLM's own events do."""
    group = layout.groups[blocks.group]
    tokens, lookahead = group.block_tokens, layout.lookahead_tokens
    first = blocks.first_position * tokens
    ends = range(first + tokens, first + (len(blocks.ids) + 1) * tokens, tokens)

    def hash_at(end: int) -> Any:
        block_hash = request.block_hashes[end // layout.hash_tokens - 1]
        return kv_cache_utils.maybe_convert_block_hash(block_hash)

    adapter = request.lora_request
    event = BlockStored(
        block_hashes=[hash_at(end) for end in ends],
        parent_block_hash=hash_at(first) if first else None,
        token_ids=list(request.all_token_ids[first : ends[-1]]),
        block_size=tokens,
        lora_id=None if adapter is None else adapter.adapter_id,
        medium=MEDIUM,
        lora_name=None if adapter is None else adapter.name,
        extra_keys=_extra_keys(request, ends, lookahead),
        group_idx=blocks.group,
        kv_cache_spec_kind=_SPEC_KINDS[group.kind],
        kv_cache_spec_sliding_window=group.window_tokens if group.kind == "window" else None,
    )
    if lookahead:  # vLLM 0.32 has neither lookahead hashing nor this field.
        tails = (request.all_token_ids[end : end + lookahead] for end in ends)
        event.lookahead_token_ids = [list(tail) for tail in tails]
    return event


def _extra_keys(request: Any, ends: range, lookahead: int) -> Any:
    """Returns what each block's hash covers besides tokens: media, the adapter and the salt."""
    found, media_index = [], 0
    for end in ends:
        if lookahead:
            keys, media_index = kv_cache_utils.generate_lookahead_block_hash_extra_keys(
                request, end - ends.step, end, end + lookahead, media_index
            )
        else:
            keys, media_index = kv_cache_utils.generate_block_hash_extra_keys(
                request, end - ends.step, end, media_index
            )
        found.append(keys)
    return kv_cache_utils.to_event_extra_keys(found)


def _removed_events(names: Sequence[BlockName]) -> list[Any]:
    by_group: dict[int, list[bytes | int]] = {}
    for group, block_hash in names:
        by_group.setdefault(group, []).append(block_hash)
    return [
        BlockRemoved(block_hashes=hashes, medium=MEDIUM, group_idx=group)
        for group, hashes in by_group.items()
    ]
