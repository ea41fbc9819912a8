"""Chooses the blocks that a request has filled and that the cluster lacks."""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Callable, Sequence

from holdfast.engines._core.counters import Counters
from holdfast.engines.vllm.scheduler.groups import KvGroup
from holdfast.engines.vllm.scheduler.holds import Holds, KnownKeys
from holdfast.engines.vllm.scheduler.record import BoundaryState, Record
from holdfast.engines.vllm.scheduler.spaces import Spaces
from holdfast.engines.vllm.step import Blocks, Save, Saved

_FAILED_S = 30.0
_FAILED_MAX = 65_536
_STORED_S = 300.0
_STORED_MAX = 262_144


class SavePlanner:
    """Plans saves in prefix order. Blocks beyond the limit of `Holds` are retried in the next step.
    A failed save ends a request's saving, because blocks after a missing one cannot be used."""

    def __init__(
        self,
        groups: Sequence[KvGroup],
        align: int,
        hash_tokens: int,
        spaces: Spaces,
        holds: Holds,
        counters: Counters,
        clock: Callable[[], float],
    ) -> None:
        self._groups = {group.number: group for group in groups}
        self._align = align
        self.hash_tokens = hash_tokens
        self._spaces = spaces
        self._holds = holds
        self.stored = KnownKeys(_STORED_MAX, _STORED_S, clock)
        self.failed = KnownKeys(_FAILED_MAX, _FAILED_S, clock)
        self._counters = counters

    def keys(
        self, group: KvGroup, record: Record, first: int = 0, end: int | None = None
    ) -> list[bytes]:
        """Returns the keys of the request's full blocks from `first` to `end` (default: the last).
        A key is the engine's hash of the block's whole prefix, rehashed with the weights' salt and
        the adapter's salt if there are any."""
        ratio = group.block_tokens // self.hash_tokens
        stop = record.hashes if end is None else min(end * ratio, record.hashes)
        hashes = list(record.request.block_hashes[(first + 1) * ratio - 1 : stop : ratio])
        left_out = self._spaces.generation.salt + (record.salt or b"")
        if not left_out:
            return hashes
        return [hashlib.sha256(left_out + each).digest() for each in hashes]

    def renew(self) -> None:
        """Drops the planned saves after a change of weights, because they could store the new
        weights' bytes under keys that other engines still use for the old weights."""
        self._counters.add("save_blocks_dropped/weights_changed", self._holds.give_up())
        self.stored.clear()
        self.failed.clear()

    def plan(
        self,
        record: Record,
        computed: int,
        table_of: Callable[[], Sequence[Sequence[int]]],
        *,
        last: bool = False,
    ) -> None:
        """Plans saves of the blocks that are full after `computed` tokens, up to the limit.

        `table_of` returns the request's block ids by group, and is called only if a block is full.
        With `last`, the request is ending, and all its remaining blocks are held unless the limit
        is already exceeded.
        """
        hashed = record.hashes * self.hash_tokens
        parts: list[tuple[Blocks, int]] = []
        table: Sequence[Sequence[int]] = ()
        taken = 0
        for group in self._groups.values():
            first = record.saved[group.number]
            full = min(computed, hashed) // group.block_tokens
            if (
                group.kind == "state"
                or full <= first
                or record.stopped
                or not self._spaces.handles()
            ):
                continue
            each = self._spaces.block_bytes(group.number)
            unlimited = self._takes_all(record, each, urgent=last)
            if not (last or unlimited) and self._holds.capacity(each) <= taken:
                continue
            table = table or table_of()
            record.saved[group.number] = full
            for part in self._absent(group, record, table[group.number][first:full], first):
                capacity = (
                    len(part.ids) if unlimited else max(0, self._holds.capacity(each) - taken)
                )
                parts.append((part.part(0, capacity), each))
                taken += min(capacity, len(part.ids))
                if capacity < len(part.ids):
                    self._postpone(record, group, part.first_position + capacity, last=last)
                    break
        self._holds.hold(record, parts)

    def plan_whole(self, record: Record, parts: Sequence[Blocks]) -> bool:
        """Plans saves of all `parts`, which cannot be postponed, or of none. Returns which."""
        if record.stopped or not self._spaces.handles():
            return False
        sized = [
            (part, self._spaces.block_bytes(part.group))
            for part in parts
            if any((part.group, key) not in self._holds for key in part.keys)
        ]
        if all(self._takes_all(record, each, urgent=True) for _, each in sized):
            self._holds.hold(record, sized)
            return True
        self._counters.add("save_blocks_dropped/no_room", sum(len(it.ids) for it, _ in sized))
        return False

    def _takes_all(self, record: Record, block_bytes: int, *, urgent: bool) -> bool:
        """Returns whether any number of blocks may be held. A prefill's purpose is to store them,
        so a slow link delays the next requests instead of dropping them."""
        return record.is_prefill or (urgent and self._holds.capacity(block_bytes, urgent=True) >= 0)

    def _postpone(self, record: Record, group: KvGroup, place: int, *, last: bool) -> None:
        """Defers the group's blocks from `place` on, or drops them if the request is ending."""
        if last:
            self._counters.add("save_blocks_dropped/no_room", record.saved[group.number] - place)
            record.stopped = True
        else:
            record.saved[group.number] = place

    def count_rest(self, record: Record, computed: int) -> None:
        """Counts the request's full blocks that were never planned, because saving had stopped."""
        hashed = record.hashes * self.hash_tokens
        rest = sum(
            max(0, min(computed, hashed) // group.block_tokens - record.saved[group.number])
            for group in self._groups.values()
            if group.kind != "state"
        )
        if rest:
            self._counters.add("save_blocks_dropped/behind_hole", rest)

    def plan_states(self, record: Record, states: Sequence[BoundaryState]) -> None:
        """Plans saves of the recurrent states that end at a block boundary. States are otherwise
        updated in place, so only the engine can say which ones are final."""
        parts: list[tuple[Blocks, int]] = []
        for state in states:
            group = self._groups[state.group]
            place, inside = divmod(state.tokens, group.block_tokens)
            hashed = record.hashes * self.hash_tokens
            if (
                inside
                or not 0 < state.tokens <= hashed
                or record.stopped
                or not self._spaces.handles()
            ):
                continue
            each = self._spaces.block_bytes(group.number)
            for part in self._absent(group, record, (state.block,), place - 1):
                if not record.is_prefill and self._holds.capacity(each, urgent=True) <= len(parts):
                    self._counters.add("save_blocks_dropped/no_room")
                    continue
                parts.append((part, each))
        self._holds.hold(record, parts)

    def ended(self, record: Record, save: Save, saved: Saved) -> list[Blocks]:
        """Handles a save that all workers have reported, and returns the blocks that it stored."""
        stored = [part.part(0, kept) for part, kept in zip(save.blocks, saved.kept, strict=True)]
        for part in stored:
            for key in part.keys:
                self.stored.add((part.group, key))
                self.failed.discard((part.group, key))
        if tuple(stored) != save.blocks:
            if dropped := self._holds.drop_unsent(record):
                self._counters.add("save_blocks_dropped/behind_hole", dropped)
            if saved.poisoned:
                record.saved.clear()
            else:
                record.stopped = True
        return [part for part in stored if part.keys]

    def _absent(
        self, group: KvGroup, record: Record, ids: Sequence[int], first: int
    ) -> list[Blocks]:
        """Returns the runs of `ids` to save: blocks that the engine still has, that a hit can use,
        and that are not known to be stored. `first` is the position of `ids[0]` in the prefix."""
        keys = self.keys(group, record, first, first + len(ids))
        wanted = [
            group.serves_hits(place, self._align)
            and not self._holds.is_null(block)
            and (group.number, key) not in self.stored
            and (group.number, key) not in self._holds
            for place, (block, key) in enumerate(zip(ids, keys, strict=True), first)
        ]
        parts = []
        for want, stretch in itertools.groupby(range(len(ids)), key=wanted.__getitem__):
            if want:
                places = list(stretch)
                begin, end = places[0], places[-1] + 1
                found = tuple(keys[begin:end]), tuple(ids[begin:end])
                parts.append(Blocks(group.number, *found, first + begin))
        return parts
