"""Keeps the engine from reusing blocks while they are being saved."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Protocol

from holdfast.engines.vllm.scheduler.record import Record
from holdfast.engines.vllm.step import Blocks, Save, Saved
from holdfast_kvstore.runtime.lru import LruCache

Key = tuple[int, bytes]
"""A block: its KV group and its key."""
_SAVES_AT_ONCE = 4
_SLOW_SAVE_S = 1.0
"""Once a save has taken this long, the engine stops waiting for saves to free their blocks."""
_POOL_SHARE = 4
"""Up to 1/N of the engine's block pool may be held for saves that have not been sent yet."""


class KnownKeys:
    """A bounded set of keys that expire after a fixed time. When full, it drops the oldest."""

    def __init__(self, keys_max: int, seconds: float, clock: Callable[[], float]) -> None:
        self._seconds = seconds
        self._clock = clock
        self._until: LruCache[Key, float] = LruCache(keys_max)

    def add(self, key: Key) -> None:
        self._until.put(key, self._clock() + self._seconds)

    def discard(self, key: Key) -> None:
        self._until.pop(key)

    def clear(self) -> None:
        self._until.clear()

    def __contains__(self, key: Key) -> bool:
        until = self._until.peek(key)
        if until is None:
            return False
        if until > self._clock():
            return True
        self._until.pop(key)
        return False

    def __len__(self) -> int:
        return len(self._until)


class BlockPool(Protocol):
    """The engine's block pool, in which a reference count keeps a block from being reused."""

    @property
    def blocks(self) -> Sequence[Any]:
        """All blocks, by number."""

    def touch(self, blocks: Iterable[Any]) -> None:
        """Increments the reference count of each block."""

    def free_blocks(self, ordered_blocks: Iterable[Any]) -> None:
        """Decrements the reference count of each block."""

    def get_cached_block(self, block_hash: bytes, kv_cache_group_ids: list[int]) -> Any:
        """Returns the blocks with that hash in the engine's prefix cache, or None."""


@dataclass(slots=True)
class _Held:
    save: Save
    record: Record
    nbytes: int
    sent_at: float | None = None
    saved: Saved | None = None


class Holds:
    """Holds a reference to each save's blocks until all workers have reported its outcome."""

    def __init__(self, workers: int, bytes_max: int, clock: Callable[[], float]) -> None:
        """`workers` is the engine's number of workers. `bytes_max` limits the saves in flight."""
        self._workers = workers
        self._bytes_max = bytes_max
        self._clock = clock
        self._pool: BlockPool | None = None
        self._held: dict[int, _Held] = {}
        self._keys: set[Key] = set()
        self._blocks = 0
        self._sent_bytes = 0
        self._unsent: deque[_Held] = deque()
        self._cancelled: list[int] = []
        self._next = 0

    def bind(self, pool: BlockPool) -> None:
        self._pool = pool

    @property
    def bound(self) -> bool:
        return self._pool is not None

    @property
    def busy(self) -> bool:
        return bool(self._held)

    @property
    def planned(self) -> int:
        return self._next

    @property
    def ended(self) -> int:
        """The number of the oldest unfinished save. All saves before it have ended."""
        return next(iter(self._held), self._next)

    def frees_soon(self) -> bool:
        """Returns whether some block will be freed when its save ends, and no save is slow."""
        pool, slow_at = self._pool, self._clock() - _SLOW_SAVE_S
        saves = self._held.values()
        if pool is None or any(it.sent_at is not None and it.sent_at < slow_at for it in saves):
            return False
        numbers = (number for it in saves for part in it.save.blocks for number in part.ids)
        return any(pool.blocks[number].ref_cnt == 1 for number in numbers)

    def capacity(self, block_bytes: int, *, urgent: bool = False) -> int:
        """Returns how many more blocks of this size may be held, which is negative above the limit.
        The limit is higher for `urgent` blocks, which cannot be saved in a later step."""
        assert self._pool is not None
        waiting = len(self._pool.blocks) // _POOL_SHARE
        limit = self._bytes_max // block_bytes + waiting + (waiting // 2 if urgent else 0)
        return limit - self._blocks

    def __contains__(self, key: Key) -> bool:
        return key in self._keys

    def is_null(self, block: int) -> bool:
        """Returns whether `block` is vLLM's null block, which replaces one outside its window."""
        assert self._pool is not None
        return bool(self._pool.blocks[block].is_null)

    def is_cached(self, block_hash: bytes, group: int) -> bool:
        assert self._pool is not None
        return self._pool.get_cached_block(block_hash, [group]) is not None

    def hold(self, record: Record, parts: Sequence[tuple[Blocks, int]]) -> None:
        """Holds a request's blocks, and queues them as saves small enough to run concurrently.

        Each of `parts` is a pair: a run of blocks, and the bytes per block.
        """
        piece_bytes = self._bytes_max // _SAVES_AT_ONCE
        piece: list[Blocks] = []
        nbytes = 0
        for part, block_bytes in parts:
            count = max(1, piece_bytes // block_bytes)
            for first in range(0, len(part.ids), count):
                some = part.part(first, first + count)
                if piece and nbytes + len(some.ids) * block_bytes > piece_bytes:
                    self._queue(record, piece, nbytes)
                    piece, nbytes = [], 0
                piece.append(some)
                nbytes += len(some.ids) * block_bytes
        if piece:
            self._queue(record, piece, nbytes)

    def take_unsent(self) -> tuple[Save, ...]:
        """Returns the oldest unsent saves that fit under the byte limit, for the next step."""
        saves = []
        while self._unsent:
            held = self._unsent[0]
            if self._sent_bytes and self._sent_bytes + held.nbytes > self._bytes_max:
                break
            self._unsent.popleft()
            held.sent_at = self._clock()
            self._sent_bytes += held.nbytes
            saves.append(held.save)
        return tuple(saves)

    def drop_unsent(self, record: Record | None = None) -> int:
        """Drops the unsent saves of `record`, or all of them. Returns their number of blocks."""
        dropped = [held for held in self._unsent if record is None or held.record is record]
        self._unsent = deque(
            held for held in self._unsent if record is not None and held.record is not record
        )
        for held in reversed(dropped):
            self._release(held)
        return sum(len(part.ids) for held in dropped for part in held.save.blocks)

    def take_cancelled(self) -> tuple[int, ...]:
        """Returns the saves that workers must cancel in the next step, before touching any
        block."""
        cancelled, self._cancelled = tuple(self._cancelled), []
        return cancelled

    def give_up(self) -> int:
        """Drops the unsent saves, and returns their number of blocks. The sent saves are cancelled,
        but keep their blocks until all workers have reported."""
        dropped = self.drop_unsent()
        self._cancelled.extend(self._held)
        return dropped

    def release_all(self) -> int:
        """Cancels all saves, frees their blocks at once, and returns the number of blocks."""
        given_up = self.give_up()
        for held in list(self._held.values()):
            self._release(held)
            given_up += sum(len(part.ids) for part in held.save.blocks)
        return given_up

    @contextmanager
    def lifted(self) -> Iterator[None]:
        """Lets the held blocks count as free meanwhile. The engine must not allocate any."""
        assert self._pool is not None
        parts = (part for held in self._held.values() for part in held.save.blocks)
        blocks = [self._pool.blocks[each] for part in parts for each in part.ids]
        self._pool.free_blocks(blocks)
        try:
            yield
        finally:
            self._pool.touch(blocks)

    def heard(self, number: int, saved: Saved) -> tuple[Record, Save, Saved] | None:
        """Merges workers' results. After the last one, frees the blocks and returns the save."""
        held = self._held.get(number)
        if held is None:
            return None
        if held.saved is None:
            held.saved = saved
        else:
            held.saved.join(saved)
        if held.saved.workers < self._workers:
            return None
        self._release(held)
        return held.record, held.save, held.saved

    def _queue(self, record: Record, blocks: Sequence[Blocks], nbytes: int) -> None:
        assert self._pool is not None
        held = _Held(Save(self._next, tuple(blocks), record.adapter), record, nbytes)
        self._next += 1
        self._pool.touch([self._pool.blocks[each] for part in blocks for each in part.ids])
        self._keys.update((part.group, key) for part in blocks for key in part.keys)
        self._blocks += sum(len(part.ids) for part in blocks)
        self._held[held.save.number] = held
        self._unsent.append(held)

    def _release(self, held: _Held) -> None:
        assert self._pool is not None
        del self._held[held.save.number]
        self._sent_bytes -= 0 if held.sent_at is None else held.nbytes
        parts = held.save.blocks
        self._keys.difference_update((part.group, key) for part in parts for key in part.keys)
        blocks = [self._pool.blocks[each] for part in parts for each in part.ids]
        self._blocks -= len(blocks)
        # The engine reuses blocks in the order freed. Reverse it, so a prefix loses its end first.
        self._pool.free_blocks(reversed(blocks))
