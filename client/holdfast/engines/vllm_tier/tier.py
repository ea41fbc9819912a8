"""The logic of the secondary tier, which does not import vLLM.

Only the scheduler's thread uses it. Only `drain`, `weights_changed`, `close` and the first use of
the weights after those block. Only `close` raises; other failures become misses or failed jobs.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import takewhile

import numpy as np
import numpy.typing as npt

from holdfast import PackedKeys, Segments
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.pending_call import Outcome, PartCalls, PendingCall
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines.vllm.scheduler.generation import Generation
from holdfast.engines.vllm_tier.lookup_cache import LookupCache, LookupState
from holdfast.engines.vllm_tier.rows import Rows
from holdfast.engines.vllm_tier.settings import TierSettings
from holdfast.engines.vllm_tier.transfers import NO_HOLE, JobEnd, Piece, Transfers
from holdfast_kvstore.policies import LIMITS

_GROUP_BYTES = 4
"""The size of the KV group number at the end of each of the engine's keys."""
_LOOKED_UP = frozenset({"absent"})
"""The reasons which mean that a node responded, but did not have the key."""


@dataclass(slots=True)
class Prefix:
    """The progress of saving one request's prefix."""

    end: int = NO_HOLE
    """The position of the first block that was not stored. Later blocks could never be used."""


class Tier:
    """The lookups, saves and loads of one engine.

    The function `handle` returns the space's handle, or None while its fingerprint is unknown.
    """

    def __init__(
        self,
        settings: TierSettings,
        connection: Connection,
        rows: Rows,
        handle: Callable[[], SpaceHandle | None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.weights = Generation(connection, hashes=settings.share_after_reset, reuses_blocks=True)
        self._settings = settings
        self._connection = connection
        self._rows = rows
        self._find_handle = handle
        self._clock = clock
        self._counters = connection.counters
        self._since: dict[str, float] = {}
        self._counted: set[str] = set()
        """The running requests that have been counted in the cluster's hit rate."""
        self._waits_until: float | None = None
        self._lookup_cache = self._empty_lookup_cache()
        self._asked: list[tuple[list[bytes], PartCalls]] = []
        self._awaited: dict[str, list[bytes]] = {}
        """By request, the keys whose lookups returned LATER in this step."""
        self._keys_per_call = LIMITS.keys_per_batch_max
        row = rows.shape.used_bytes
        self._saves = Transfers(
            self._start_save,
            max(1, min(settings.save_bytes_max, rows.nbytes // 2) // row),
            settings.save_deadline_ms / 1000,
            clock,
        )
        self._load_blocks_max = max(1, settings.load_bytes_max // row)
        self._loads = Transfers(
            self._start_load, self._load_blocks_max, settings.load_deadline_ms / 1000, clock
        )
        self._drained: list[JobEnd] = []
        self._prefixes: dict[str, Prefix] = {}
        """The save progress of each running request that has saved something."""
        self._saving: dict[int, Prefix] = {}
        """For each unfinished save job, its request's `Prefix`."""

    # ------------------------------------------------------------------------ lookups

    def request_began(self, request: str) -> None:
        """Records the arrival of a request, which determines the cached results that it may use."""
        now = self._clock()
        self._since[request] = now
        if self._waits_until is None:
            self._waits_until = now + self._settings.start_wait_ms / 1000

    def request_ended(self, request: str) -> None:
        self._since.pop(request, None)
        self._counted.discard(request)
        self._prefixes.pop(request, None)

    def lookup(self, key: bytes, request: str, prompt: Iterable[bytes] = ()) -> LookupState:
        """Returns the cached state of `key`. An unknown key is looked up by `end_step`. `prompt`
        has all the request's keys in order, and is read only by the request's first lookup."""
        self._use()
        if self._open_handle() is None:
            if self._still_opens():
                return LookupState.LATER
            self._counters.bad("lookup", 1, "not_open")
            return LookupState.MISS
        if request not in self._counted:
            self._counted.add(request)
            self._count_prompt([it for it in prompt if it.endswith(key[-_GROUP_BYTES:])])
        answer = self._lookup_cache.look(key, self._since.setdefault(request, self._clock()))
        if answer is None:
            self._counters.bad("lookup", 1, "no_room")
            return LookupState.MISS
        if answer is LookupState.LATER:
            self._awaited.setdefault(request, []).append(key)
        return answer

    def end_step(self) -> None:
        """Collects the finished lookups, and sends those that this step has queued."""
        if self._since and self.weights.is_empty:
            self.weights.used()  # The requests may only be queued in an engine that is asleep.
        elif self._since:
            self._use()
        self._collect_lookups()
        self._prefetch_hits()
        unasked = self._lookup_cache.take_unasked()
        handle = self._open_handle()
        for first in range(0, len(unasked), self._keys_per_call):
            keys = unasked[first : first + self._keys_per_call]
            if handle is None:  # The space was lost after `lookup` queued the keys.
                self._lookup_cache.settle(keys, [False] * len(keys), firm=False)
                continue
            names = self._rows.names(keys, self.weights.salt)
            self._asked.append((keys, PartCalls([handle.exists(part) for part in names])))

    def _count_prompt(self, keys: Sequence[bytes]) -> None:
        """Counts a prompt in the hit rate. That takes a lookup of its own, because the engine asks
        for no key after a miss, and the `LookupCache` answers for the nodes."""
        if not keys or (handle := self._open_handle()) is None:
            return
        parts = enumerate(self._rows.names(keys[: self._keys_per_call], self.weights.salt))
        calls = PartCalls(
            [handle.attempt(it, partial(handle.start_lookup, it, not part)) for part, it in parts]
        )
        calls.when_done(lambda: handle.count_prompt(len(keys), calls.outcome().prefix))

    def _collect_lookups(self) -> None:
        still: list[tuple[list[bytes], PartCalls]] = []
        for keys, calls in self._asked:
            if not calls.done():
                still.append((keys, calls))
                continue
            outcome = calls.outcome()
            self._lookup_cache.settle(keys, outcome.good, _LOOKED_UP.issuperset(outcome.reasons))
        self._asked = still

    def _prefetch_hits(self) -> None:
        """Prefetches the leading hits that waiting requests will see in the next step. It does so
        only for the first group, which has full attention. The engine needs few of the others'
        blocks."""
        awaited, self._awaited = self._awaited, {}
        for keys in awaited.values():
            group = keys[0][-_GROUP_BYTES:]
            hits = takewhile(self._lookup_cache.is_hit, (it for it in keys if it.endswith(group)))
            self._advise(SpaceHandle.prefetch, list(hits))

    def _advise(
        self, call: Callable[[SpaceHandle, PackedKeys], object], keys: Sequence[bytes]
    ) -> None:
        if keys and (handle := self._open_handle()) is not None:
            for part in self._rows.names(keys[: self._keys_per_call], self.weights.salt):
                call(handle, part)

    def _open_handle(self) -> SpaceHandle | None:
        handle = self._find_handle()
        return handle if handle is not None and handle.ready else None

    def _still_opens(self) -> bool:
        if self._waits_until is None or self._clock() >= self._waits_until:
            return False
        handle = self._find_handle()
        return (handle is None or handle.refused is None) and not self._connection.breaker.failing

    # ------------------------------------------------------------------------ jobs

    def save(
        self,
        job: int,
        request: str,
        keys: Sequence[bytes],
        rows: npt.ArrayLike,
        groups: Sequence[int],
        positions: Sequence[int],
        preceding: Callable[[], Sequence[bytes]] = tuple,
    ) -> None:
        """Starts storing rows, which must not change until the job has ended.

        `groups` and `positions` give each key's KV group and position in the prefix. Blocks beyond
        the byte limit are dropped from the tail. Once a block is missing, the request's later
        blocks are dropped too. `preceding` returns the keys before these. The request's first save
        touches them, so that they are not evicted first.
        """
        self._use()
        if request not in self._prefixes:
            self._advise(SpaceHandle.touch, preceding())
        prefix = self._prefixes.setdefault(request, Prefix())
        order = sorted(range(len(keys)), key=lambda place: (positions[place], groups[place]))
        useful = sum(position < prefix.end for position in positions)
        capacity = min(useful, max(self._saves.capacity, 1 if self._saves.idle else 0))
        self._counters.bad("save", len(order) - useful, "behind_hole")
        self._counters.bad("save", useful - capacity, "no_room")
        if capacity < useful:
            prefix.end = positions[order[capacity]]
        left_out = [keys[place] for place in order[capacity:]]
        kept = sorted(order[:capacity], key=lambda place: (groups[place], positions[place]))
        where = np.asarray(rows, dtype=np.int64)
        pieces = [
            Piece([keys[place] for place in run], where[run], positions[run[0]])
            for run in _runs(kept, groups, positions, self._keys_per_call)
        ]
        self._saving[job] = prefix
        self._saves.add(job, pieces, left_out)

    def load(self, job: int, keys: Sequence[bytes], rows: npt.ArrayLike) -> None:
        """Starts loading blocks into rows, which nothing else may access until the job ends."""
        where = np.asarray(rows, dtype=np.int64)
        step = min(self._keys_per_call, max(1, self._load_blocks_max // 4))
        pieces = [
            Piece(list(keys[first : first + step]), where[first : first + step])
            for first in range(0, len(keys), step)
        ]
        self._loads.add(job, pieces)

    def finished(self) -> list[JobEnd]:
        drained, self._drained = self._drained, []
        return drained + self._noted(self._saves.poll(), self._loads.poll())

    def drain(self) -> None:
        """Handles a reset. It waits until no call uses the rows, and `finished` then returns every
        job. The weights are checked, unless `keep_on_reset` is set and they have never changed."""
        self._end_transfers()
        if self.weights.salt or not self._settings.keep_on_reset:
            self.weights.doubt()

    def weights_changed(self) -> None:
        """Has the weights checked before their next use. Queued transfers end first, because they
        would start under whatever keys that check chooses."""
        self._end_transfers()
        self.weights.doubt()

    def close(self) -> None:
        """Cancels all calls and unregisters the rows. Raises DeadlineExceeded if a call still uses
        them, in which case the memory must not be freed."""
        self._connection.close()
        self._rows.close()

    def _end_transfers(self) -> None:
        self._drained += self._noted(self._saves.drain(), self._loads.drain())
        self._asked.clear()
        self._lookup_cache = self._empty_lookup_cache()
        self._prefixes.clear()  # Later saves start again from the head of a prefix.

    def _use(self) -> None:
        if self.weights.check():
            self._waits_until = self._clock() + self._settings.start_wait_ms / 1000
        self.weights.used()

    def _empty_lookup_cache(self) -> LookupCache:
        life_s = self._settings.lookup_life_ms / 1000
        return LookupCache(self._settings.lookup_keys_max, life_s, self._clock)

    def _noted(
        self, saves: tuple[list[JobEnd], int], loads: tuple[list[JobEnd], int]
    ) -> list[JobEnd]:
        for what, (ends, given_up) in (("save", saves), ("load", loads)):
            self._counters.bad(what, given_up, "not_started")
            for end in ends:
                self._counters.add(f"{what}_bytes", len(end.good) * self._rows.shape.used_bytes)
        for end in saves[0]:
            self._lookup_cache.forget(end.good)
            prefix = self._saving.pop(end.job)
            prefix.end = min(prefix.end, end.hole)
        for end in loads[0]:
            self._lookup_cache.deny(end.bad)
        return saves[0] + loads[0]

    def _start_save(self, piece: Piece) -> list[PendingCall]:
        handle = self._find_handle()
        if handle is None:
            return [self._nowhere("save", piece)]
        return [handle.put(*part, piece.first_position) for part in self._parts(piece)]

    def _start_load(self, piece: Piece) -> list[PendingCall]:
        handle = self._find_handle()
        if handle is None:
            return [self._nowhere("load", piece)]
        return [handle.get(*part) for part in self._parts(piece)]

    def _parts(self, piece: Piece) -> Iterator[tuple[PackedKeys, Segments]]:
        names = self._rows.names(piece.keys, self.weights.salt)
        return zip(names, self._rows.segments(piece.rows), strict=True)

    def _nowhere(self, what: str, piece: Piece) -> PendingCall:
        def ended(outcome: Outcome) -> None:
            self._counters.bad(what, len(outcome.good), "not_open")

        return PendingCall(None, len(piece.keys), (), ended, "not_open")


def _runs(
    order: Sequence[int], groups: Sequence[int], positions: Sequence[int], longest: int
) -> Iterator[list[int]]:
    """Splits `order` into runs of up to `longest` with one group and consecutive positions."""
    run: list[int] = []
    for place in order:
        if run and (
            len(run) == longest
            or groups[place] != groups[run[-1]]
            or positions[place] != positions[run[-1]] + 1
        ):
            yield run
            run = []
        run.append(place)
    if run:
        yield run
