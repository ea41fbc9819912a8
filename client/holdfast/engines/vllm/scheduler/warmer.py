"""Tells the cluster which blocks of a lookup a request uses."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.engines.vllm.scheduler.cost_model import CostModel
from holdfast.engines.vllm.scheduler.groups import KvGroup, longest_hit
from holdfast.engines.vllm.scheduler.holds import Holds
from holdfast.engines.vllm.scheduler.record import Record, skips_reading
from holdfast.engines.vllm.scheduler.spaces import Spaces


class Warmer:
    """Prefetches the blocks that will be loaded, and touches the rest of the usable prefix.

    The cluster sees no access to a block that the engine has in its own cache or recomputes.
    Without the touch, it would evict the start of a prefix before its end.
    """

    def __init__(
        self,
        groups: Sequence[KvGroup],
        align: int,
        hash_tokens: int,
        spaces: Spaces,
        holds: Holds,
        cost_model: CostModel,
    ) -> None:
        self._groups = groups
        self._align = align
        self._hash_tokens = hash_tokens
        self._spaces = spaces
        self._holds = holds
        self._cost_model = cost_model
        self._asking: dict[str, Record] = {}

    def asked(self, record: Record) -> None:
        self._asking[record.request.request_id] = record

    def poll(self) -> None:
        """Warms the requests whose lookups have ended while they wait in the engine's queue."""
        for record in list(self._asking.values()):
            if record.lookup is None or record.lookup.done():
                self.warm(record)

    def warm(self, record: Record, computed: int | None = None) -> None:
        """Prefetches and touches a lookup's hits once. `computed` is estimated if it is None."""
        lookup = record.lookup
        if self._asking.pop(record.request.request_id, None) is None or lookup is None:
            return
        found = [lookup.found(group.number) for group in self._groups]
        if not any(stored.any() for stored in found):
            return
        computed = self._cached_tokens(record) if computed is None else computed
        end = longest_hit(self._groups, found, computed, record.request.num_tokens, self._align)
        loads = record.loads and not skips_reading(record.request)
        read_from = computed if loads and self._cost_model.is_faster(end - computed) else end
        for group, stored in zip(self._groups, found, strict=True):
            keys = lookup.keys[group.number]
            first, last = max(0, group.first_needed(end)), min(len(keys), end // group.block_tokens)
            split = 0 if record.hints.prefetch else read_from // group.block_tokens
            used = [place for place in range(first, last) if stored[place]]
            if head := [keys[place] for place in used if place < split]:
                for handle, names in self._spaces.locate(group.number, head):
                    handle.touch(names)
            if tail := [keys[place] for place in used if place >= split]:
                for handle, names in self._spaces.locate(group.number, tail):
                    handle.prefetch(names)

    def _cached_tokens(self, record: Record) -> int:
        """Estimates the prefix that the engine will find in its own cache."""
        group = next((it for it in self._groups if it.kind == "full"), None)
        if group is None or not self._holds.bound:
            return 0
        ratio, tokens = group.block_tokens // self._hash_tokens, 0
        for block_hash in record.request.block_hashes[ratio - 1 :: ratio]:
            if not self._holds.is_cached(block_hash, group.number):
                break
            tokens += group.block_tokens
        return tokens // self._align * self._align
