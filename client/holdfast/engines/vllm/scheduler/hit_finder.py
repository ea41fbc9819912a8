"""Finds the longest stored prefix of a request, and the blocks that must be loaded for it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import numpy as np
import numpy.typing as npt

from holdfast.engines._core.parts import part_suffixes
from holdfast.engines.vllm.scheduler.block_lookup import Lookup
from holdfast.engines.vllm.scheduler.groups import KvGroup, longest_hit
from holdfast.engines.vllm.scheduler.holds import Holds
from holdfast.engines.vllm.scheduler.record import BlockTable, Record
from holdfast.engines.vllm.scheduler.save_planner import SavePlanner
from holdfast.engines.vllm.scheduler.spaces import Spaces
from holdfast.engines.vllm.scheduler.tail_keys import Tail, TailSearch
from holdfast.engines.vllm.scheduler.tails import Tails
from holdfast.engines.vllm.step import Blocks

Masks = Sequence[npt.NDArray[np.bool_]]


class HitFinder:
    """Starts and reads the lookups of requests. It never waits."""

    def __init__(
        self,
        groups: Sequence[KvGroup],
        align: int,
        spaces: Spaces,
        holds: Holds,
        saves: SavePlanner,
        tails: Tails,
        clock: Callable[[], float],
        leaves_last_token: bool,
    ) -> None:
        self._groups = groups
        self._align = align
        self._spaces = spaces
        self._holds = holds
        self._saves = saves
        self._tails = tails
        self._clock = clock
        self._leaves_last_token = leaves_last_token
        self._stored = saves.stored
        self._failed = saves.failed

    def look_up(self, record: Record, prompt_group: int | None, expected: int) -> None:
        """Starts the lookup of the request's full blocks, and of a tail of `expected` tokens."""
        keys = {group.number: self._saves.keys(group, record) for group in self._groups}
        places = {
            it.number: [at for at in range(len(keys[it.number])) if it.serves_hits(at, self._align)]
            for it in self._groups
        }
        record.lookup = Lookup(self._spaces.handles(), keys, places, self._clock(), prompt_group)
        record.search = None
        if expected % self._align:
            record.search = self._search(self._tails.of(record, expected))

    def ends_at(self, record: Record, computed: int) -> bool:
        """Returns whether the next block recently failed to load, which makes a lookup useless."""
        for group in self._groups:
            if group.kind == "full":
                place = computed // group.block_tokens
                next_key = self._saves.keys(group, record, place, place + 1)
                if any(self._avoids(record, (group.number, key)) for key in next_key):
                    return True
        return False

    def longest(self, record: Record, lookup: Lookup, computed: int) -> int | None:
        """Returns the length of the longest prefix that the engine can have after a load, which is
        at least `computed`. Returns None while `lookup` or the search for a tail is pending."""
        if not lookup.done() or not self._is_settled(record):
            return None
        found = [self._found(record, group, lookup) for group in self._groups]
        limit = record.request.num_tokens - (1 if self._leaves_last_token else 0)
        hit = longest_hit(self._groups, found, computed, limit, self._align)
        if record.search is None and self._tails.serve_turns:
            record.search = self._probe(record, found, hit)
            if not self._is_settled(record):
                return None
        return max(hit, self._tail_hit(record, found, computed))

    def blocks(
        self, record: Record, table: BlockTable, computed: int, end: int, kept: Mapping[int, int]
    ) -> list[Blocks]:
        """Returns the blocks of a load from `computed` to `end`, without the first `kept` of each
        group. It has every allocated block, because the engine will treat them all as computed."""
        assert record.lookup is not None
        start, parts = end - end % self._align, []
        for group in self._groups:
            ids, size = table[group.number], group.block_tokens
            keys = record.lookup.keys[group.number]
            first = computed // size + kept.get(group.number, 0)
            if places := self._allocated(ids, range(first, start // size)):
                some = tuple(keys[it] for it in places), tuple(ids[it] for it in places)
                parts.append(Blocks(group.number, *some, places[0]))
            if places := self._allocated(ids, range(start // size, -(-end // size))):
                tail = self._tails.of(record, end)
                some = tuple(map(tail.key, places)), tuple(ids[it] for it in places)
                parts.append(Blocks(group.number, *some, places[0], is_tail=True))
                record.clean.add(ids[places[-1]])
        return parts

    def _allocated(self, ids: Sequence[int], places: range) -> list[int]:
        return [place for place in places if not self._holds.is_null(ids[place])]

    def _avoids(self, record: Record, block: tuple[int, bytes]) -> bool:
        """Returns whether a block has recently failed to load. The decoder of a handover tries it
        once anyway, because the prefill may just have stored it again."""
        handover = record.handover
        is_decode = handover is not None and handover.is_announced and not handover.is_prefill
        return (record.load_failed or not is_decode) and block in self._failed

    def _found(self, record: Record, group: KvGroup, lookup: Lookup) -> npt.NDArray[np.bool_]:
        found = lookup.found(group.number)
        for place in lookup.places[group.number]:
            block = (group.number, lookup.keys[group.number][place])
            if not found[place]:
                self._stored.discard(block)
            elif self._avoids(record, block):
                found[place] = False
            else:
                self._stored.add(block)
        return found

    def _search(self, tail: Tail) -> TailSearch:
        keys = {group.number: [*map(tail.key, tail.places(group))] for group in self._groups}
        places = {group: range(len(some)) for group, some in keys.items()}
        lookup = Lookup(self._spaces.handles(), keys, places, self._clock())
        return TailSearch(tail=tail, lookup=lookup)

    def _probe(self, record: Record, found: Masks, hit: int) -> TailSearch:
        """Asks for the state of every tail in the block where the stored attention blocks end."""
        last = self._tails.longest(record, record.request.num_tokens - 1)
        full = [it for it in zip(self._groups, found, strict=True) if it[0].kind == "full"]
        if full:
            groups, masks = zip(*full, strict=True)
            hit = longest_hit(groups, masks, hit, last, self._align)
        if hit >= last:
            return TailSearch()
        tails = [*self._tails.each(record, range(hit + 1, min(hit + self._align, last + 1)))]
        group = next(it for it in self._groups if it.kind == "state")
        handle = self._spaces.handles()[group.number][0]
        suffix = part_suffixes(handle.parts)[0]
        keys = [tail.key((tail.tokens - 1) // group.block_tokens) + suffix for tail in tails]
        # These misses are expected, so they stay out of the counters.
        probe = handle.attempt(keys, lambda space: handle.start_lookup(keys, False, space))
        return TailSearch(tails, probe)

    def _is_settled(self, record: Record) -> bool:
        """Advances the request's search for a tail, and returns whether nothing is pending."""
        search = record.search
        if search is not None and search.probe is not None:
            if not search.probe.done():
                return False
            stored = np.flatnonzero(search.probe.outcome().good).tolist()
            search = self._search(search.candidates[stored[-1]]) if stored else TailSearch()
            record.search = search
        return search is None or search.lookup is None or search.lookup.done()

    def _tail_hit(self, record: Record, found: Masks, computed: int) -> int:
        """Returns the tail's length if it and the full blocks that it needs are stored, or 0."""
        search = record.search
        if search is None or search.tail is None or search.lookup is None:
            return 0
        tail = search.tail
        for group, stored in zip(self._groups, found, strict=True):
            first = max(group.first_needed(tail.tokens), computed // group.block_tokens)
            before = stored[first : tail.start // group.block_tokens]
            has_failed = any(
                self._avoids(record, (group.number, key))
                for key in search.lookup.keys[group.number]
            )
            if has_failed or not (before.all() and search.lookup.found(group.number).all()):
                return 0
        return tail.tokens
