"""Counts each request once in the cluster's hit rate."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.engines.vllm.scheduler.groups import KvGroup, longest_hit
from holdfast.engines.vllm.scheduler.record import Record, skips_reading
from holdfast.engines.vllm.scheduler.spaces import Spaces


class PromptCounter:
    """Counts the blocks of a prompt, and those that the cluster could supply for all KV groups and
    shards. It does not matter whether the engine then loads them, or has them in its own cache.

    The counts go to the first space of one group, which has full attention if any group has.
    """

    def __init__(self, groups: Sequence[KvGroup], align: int, spaces: Spaces) -> None:
        self._groups = groups
        self._align = align
        self._spaces = spaces
        self._group = min(groups, key=lambda it: it.kind != "full").number if groups else 0

    def prompt_group(self, record: Record) -> int | None:
        """Returns that group for a request's first lookup, and None for repeated ones."""
        is_repeated, record.was_looked_up = record.was_looked_up, True
        return None if is_repeated or skips_reading(record.request) else self._group

    def scheduled(self, record: Record) -> None:
        """Counts a request in the first step that computes it, when its load has ended."""
        is_repeated, record.was_counted = record.was_counted, True
        handles = self._spaces.handles().get(self._group)
        if handles and not is_repeated and not skips_reading(record.request):
            blocks = record.request.num_prompt_tokens // self._align
            handles[0].count_prompt(blocks, min(blocks, self._hit_tokens(record) // self._align))

    def _hit_tokens(self, record: Record) -> int:
        lookup, request = record.lookup, record.request
        if record.load_failed:
            return request.num_computed_tokens  # The engine has dropped the rest of the load.
        if lookup is None or not lookup.done():
            return 0
        found = [lookup.found(group.number) for group in self._groups]
        limit, cached = request.num_prompt_tokens, record.cached_tokens
        hit = longest_hit(self._groups, found, 0, limit, self._align)
        if hit < cached:  # The engine's own cache bridges a gap, which counts as missed.
            hit += longest_hit(self._groups, found, cached, limit, self._align) - cached
        return hit
