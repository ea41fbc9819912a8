"""Names and saves the tail of a prefix: its partial blocks, which the engine has no hashes for."""

from __future__ import annotations

import hashlib
from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence

from holdfast.engines.vllm.scheduler.groups import KvGroup
from holdfast.engines.vllm.scheduler.holds import Holds
from holdfast.engines.vllm.scheduler.record import BlockTable, BoundaryState, Hashing, Record
from holdfast.engines.vllm.scheduler.save_planner import SavePlanner
from holdfast.engines.vllm.scheduler.spaces import Spaces
from holdfast.engines.vllm.scheduler.tail_keys import Tail

_GAIN_SHARE = 8
"""A tail is stored for the next turn only if it saves computing 1/N of a block."""


class Tails:
    """A partial block is stored whole, so two rules keep wrong and foreign bytes out of it.

    It is saved only after the last step that writes to it. And it is saved only if this request has
    loaded it, or if it was zeroed before this request began to fill it. Otherwise its unused slots
    would hold the KV of other requests.
    """

    def __init__(
        self,
        groups: Sequence[KvGroup],
        align: int,
        hashing: Hashing,
        spaces: Spaces,
        holds: Holds,
        saves: SavePlanner,
    ) -> None:
        self.has_states = any(group.kind == "state" for group in groups)
        self.are_stored = hashing.has_tails
        self.left_tokens = max(1, hashing.lookahead_tokens)
        """A request always computes its last token, and those that a drafter looks ahead to."""
        self._groups = groups
        self._align = align
        self._hashing = hashing
        self._spaces = spaces
        self._holds = holds
        self._saves = saves
        self._uncleared: list[tuple[int, int]] = []

    @property
    def serve_turns(self) -> bool:
        """Whether each request leaves a tail for the next turn. That is worth an extra block only
        with recurrent states, whose blocks have hundreds or thousands of tokens."""
        return self.are_stored and self.has_states

    def longest(self, record: Record, tokens: int) -> int:
        """Returns the longest prefix of at most `tokens` tokens that can be stored."""
        named = record.hashes_max * self._hashing.tokens
        if self.are_stored and tokens <= named:
            return tokens
        return self.aligned(min(tokens, named))

    def aligned(self, tokens: int) -> int:
        """Returns the longest prefix of at most `tokens` tokens that has no tail."""
        return tokens // self._align * self._align

    def of(self, record: Record, tokens: int) -> Tail:
        """Returns the tail of the request's first `tokens` tokens."""
        return next(self.each(record, range(tokens, tokens + 1)))

    def each(self, record: Record, lengths: range) -> Iterator[Tail]:
        """Yields the tails of prefixes whose `lengths` all lie in one block."""
        request, ahead = record.request, self._hashing.lookahead_tokens
        start = hashed = self.aligned(lengths.start)
        parent = request.block_hashes[start // self._hashing.tokens - 1] if start else b""
        salts = (self._spaces.generation.salt, record.salt, bytes(parent))
        running = hashlib.sha256(hashlib.sha256(repr(salts).encode()).digest())
        offsets = [it.mm_position.offset for it in getattr(request, "mm_features", None) or ()]
        extras: dict[int, bytes] = {}
        for tokens in lengths:
            end = tokens + ahead
            running.update(array("q", request.all_token_ids[hashed:end]))
            hashed, media = end, bisect_left(offsets, end)
            if media not in extras:
                extra_keys = repr(self._hashing.extra_keys(request, start, end))
                extras[media] = hashlib.sha256(extra_keys.encode()).digest()
            digest = running.copy()
            digest.update(extras[media])
            yield Tail(start, tokens, digest.digest())

    def clear(
        self, record: Record, begin: int, end: int, table_of: Callable[[], BlockTable]
    ) -> None:
        """Has the blocks zeroed that a step from `begin` to `end` begins and does not fill."""
        for group in self._groups:
            place, inside = divmod(end, group.block_tokens)
            if group.kind != "state" and inside and end - inside >= begin:
                block = table_of()[group.number][place]
                record.clean.add(block)
                self._uncleared.append((group.number, block))

    def take_uncleared(self) -> tuple[tuple[int, int], ...]:
        uncleared, self._uncleared = tuple(self._uncleared), []
        return uncleared

    def states(self, tokens: int, table: BlockTable) -> list[BoundaryState]:
        """Returns the blocks in which a request has its states after `tokens` tokens."""
        return [
            BoundaryState(it.number, table[it.number][(tokens - 1) // it.block_tokens], tokens)
            for it in self._groups
            if it.kind == "state"
        ]

    def save(self, record: Record, tokens: int, computed: int, table: BlockTable) -> bool:
        """Saves the tail of `tokens` tokens, and returns whether that was possible. The request has
        `computed` tokens, and computes no more. Its states must be those after `tokens`."""
        states = self.states(tokens, table)
        record.saved_tail = tokens
        if any(self._holds.is_null(state.block) for state in states):
            return False
        if tokens % self._align == 0:
            self._saves.plan_states(record, states)
            return True
        if not self._save_attention(record, tokens, computed, table):
            return False
        self._save_states(record, states)
        return True

    def offered(self, record: Record, states: Sequence[BoundaryState]) -> None:
        """Saves the states that vLLM keeps inside of a block, given a `--prefix-match-unit`. Their
        attention blocks are still being written, and follow when the request ends."""
        for state in states:
            if state.tokens % self._align and self._is_worth(record, state.tokens):
                record.state_tails.add(state.tokens)
                self._save_states(record, [state])

    def finished(self, record: Record, table: BlockTable) -> None:
        """Saves the tails that the request's next turn can begin with."""
        request = record.request
        computed = request.num_computed_tokens
        if computed > request.num_tokens:
            return  # A step in flight computes tokens that the request will never have.
        for tokens in record.state_tails:
            if tokens < computed:
                self._save_attention(record, tokens, computed, table)
        if computed != record.saved_tail and self._is_worth(record, computed):
            self.save(record, computed, computed, table)

    def _is_worth(self, record: Record, tokens: int) -> bool:
        # By default, the last state that vLLM offers is that of the prompt's last full block.
        boundary = self.aligned(min(tokens, record.request.num_prompt_tokens) - 1)
        is_named = self.longest(record, tokens) == tokens > 0
        return is_named and tokens - boundary >= self._align // _GAIN_SHARE

    def _save_attention(
        self, record: Record, tokens: int, computed: int, table: BlockTable
    ) -> bool:
        tail, parts = self.of(record, tokens), []
        for group in (it for it in self._groups if it.kind != "state"):
            ids = [table[group.number][place] for place in tail.places(group)]
            is_full = tail.places(group).stop <= computed // group.block_tokens
            if any(map(self._holds.is_null, ids)):
                return False
            if ids and not is_full and ids[-1] not in record.clean:
                return False
            parts.append(tail.blocks(group, ids))
        return self._saves.plan_whole(record, parts)

    def _save_states(self, record: Record, states: Sequence[BoundaryState]) -> None:
        groups = {group.number: group for group in self._groups}
        parts = [self.of(record, it.tokens).blocks(groups[it.group], [it.block]) for it in states]
        self._saves.plan_whole(record, parts)
