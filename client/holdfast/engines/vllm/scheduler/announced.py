"""Tracks the blocks announced to cache-aware routers, so that each is eventually withdrawn."""

from __future__ import annotations

import time
from collections import Counter, OrderedDict
from collections.abc import Callable
from dataclasses import dataclass

from holdfast.engines._core.counters import Counters
from holdfast.engines._core.pending_call import PendingCall
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines.vllm.scheduler.block_lookup import stored_keys, stored_whole
from holdfast.engines.vllm.scheduler.spaces import Spaces

BlockName = tuple[int, bytes | int]
"""A block as routers know it: its KV group and its hash in events."""

BLOCKS_MAX = 262_144
RECHECK_AFTER_S = 10.0
"""The shortest time between two checks of one block."""
BATCH_BLOCKS_MAX = 512
BATCH_INTERVAL_S = 0.1
UNCONFIRMED_CHECKS_MAX = 3
"""A block is withdrawn after this many consecutive checks that failed, as in an outage."""
_DEADLINE_S = 5.0


@dataclass(slots=True)
class _Block:
    name: BlockName
    parent: BlockName | None
    key: bytes
    check_at: float
    unconfirmed_checks: int = 0


class AnnouncedBlocks:
    """A bounded record of announced blocks, which are rechecked round-robin. No method blocks."""

    def __init__(
        self,
        spaces: Spaces,
        counters: Counters,
        clock: Callable[[], float] = time.monotonic,
        blocks_max: int = BLOCKS_MAX,
    ) -> None:
        self._spaces = spaces
        self._counters = counters
        self._clock = clock
        self._blocks_max = blocks_max
        self._blocks: OrderedDict[BlockName, _Block] = OrderedDict()
        """The announced blocks, in the order of their next checks."""
        self._children: Counter[BlockName] = Counter()
        self._leaves: OrderedDict[BlockName, None] = OrderedDict()
        """The blocks without a child, oldest first. These are withdrawn first at the size limit,
        because a router cannot match a prefix past a missing block."""
        self._checks: list[tuple[list[_Block], list[PendingCall]]] = []
        """The checks in flight: for each KV group, its blocks and one lookup for each KV shard."""
        self._next_batch_at = 0.0

    def __contains__(self, name: BlockName) -> bool:
        return name in self._blocks

    @property
    def checking(self) -> bool:
        """Whether `take_gone` has yet to return the results of a batch of checks."""
        return bool(self._checks)

    def add(self, name: BlockName, parent: BlockName | None, key: bytes) -> None:
        """Records that the block `name`, which follows `parent`, is stored under `key`."""
        if name in self._blocks:
            self._remove(name)
        self._blocks[name] = _Block(name, parent, key, self._clock() + RECHECK_AFTER_S)
        if name not in self._children:
            self._leaves[name] = None
        if parent is not None:
            self._children[parent] += 1
            self._leaves.pop(parent, None)

    def take_all(self) -> list[BlockName]:
        names = list(self._blocks)
        self._blocks.clear()
        self._children.clear()
        self._leaves.clear()
        self._counters.add("event_blocks_removed/reset", len(names))
        return names

    def take_excess(self) -> list[BlockName]:
        """Removes and returns the blocks that exceed the record's bound."""
        names = []
        while len(self._blocks) > self._blocks_max:
            names.append(next(iter(self._leaves or self._blocks)))
            self._remove(names[-1])
        self._counters.add("event_blocks_removed/record_full", len(names))
        return names

    def take_gone(self) -> list[BlockName]:
        """Removes and returns the blocks that the last batch of checks did not find, if that batch
        has ended. Starts the next batch when it is due."""
        if not all(call.done() for _, calls in self._checks for call in calls):
            return []
        gone = [name for blocks, calls in self._checks for name in self._settle(blocks, calls)]
        self._checks = []
        now = self._clock()
        if now >= self._next_batch_at:
            self._next_batch_at = now + BATCH_INTERVAL_S
            self._start_batch(now)
        return gone

    def _start_batch(self, now: float) -> None:
        by_group: dict[int, list[_Block]] = {}
        for _ in range(min(BATCH_BLOCKS_MAX, len(self._blocks))):
            block = next(iter(self._blocks.values()))
            if block.check_at > now:
                break
            block.check_at = now + RECHECK_AFTER_S
            self._blocks.move_to_end(block.name)
            by_group.setdefault(block.name[0], []).append(block)
        for group, blocks in by_group.items():
            keys = [block.key for block in blocks]
            calls = [_look_up(it, stored_keys(it, keys)) for it in self._spaces.handles()[group]]
            self._checks.append((blocks, calls))

    def _settle(self, blocks: list[_Block], calls: list[PendingCall]) -> list[BlockName]:
        outcomes = [call.outcome() for call in calls]
        answered = all(outcome.reasons.keys() <= {"absent"} for outcome in outcomes)
        gone = []
        for block, is_stored in zip(blocks, stored_whole(calls, len(blocks)), strict=True):
            if self._blocks.get(block.name) is not block:
                continue  # The block was withdrawn or stored again while the lookup ran.
            block.unconfirmed_checks = 0 if is_stored else block.unconfirmed_checks + 1
            if block.unconfirmed_checks >= (1 if answered else UNCONFIRMED_CHECKS_MAX):
                self._remove(block.name)
                gone.append(block.name)
        reason = "absent" if answered else "unconfirmed"
        self._counters.add(f"event_blocks_removed/{reason}", len(gone))
        return gone

    def _remove(self, name: BlockName) -> None:
        parent = self._blocks.pop(name).parent
        self._leaves.pop(name, None)
        if parent is None:
            return
        self._children[parent] -= 1
        if not self._children[parent]:
            del self._children[parent]
            if parent in self._blocks:
                self._leaves[parent] = None
                self._leaves.move_to_end(parent, last=False)


def _look_up(handle: SpaceHandle, keys: list[bytes]) -> PendingCall:
    """Starts a lookup that affects neither the requests' counters nor the circuit breaker."""
    return handle.attempt(keys, lambda space: space.futures.exists(keys, deadline=_DEADLINE_S))
