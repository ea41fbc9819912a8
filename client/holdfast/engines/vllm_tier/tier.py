"""The secondary tier by itself: what the cluster holds of the engine's blocks, without the engine.

Used from the scheduler's thread only. Nothing here waits but `drain`, `weights_changed`, `close`
and the first lookup or save after a reset. Nothing raises but `close`: what cannot be served is a
miss or a job that failed.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import takewhile

import numpy as np
import numpy.typing as npt

from holdfast import PackedKeys, Segments
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.pending_call import Outcome, PendingCall
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines.vllm_tier.lookup_cache import LookupCache, LookupState
from holdfast.engines.vllm_tier.rows import Rows
from holdfast.engines.vllm_tier.settings import TierSettings
from holdfast.engines.vllm_tier.transfers import NO_HOLE, JobEnd, Piece, Transfers
from holdfast_kvstore.policies import LIMITS

GENERATION_BYTES = 16
_GROUP_BYTES = 4
"""The engine's keys end with the number of their KV group."""
_LOOKED_UP = frozenset({"absent"})
"""Why a key was not found although the cluster looked for it."""


@dataclass(slots=True)
class Prefix:
    """What is stored of a request's blocks."""

    end: int = NO_HOLE
    """Position of the first that was not: behind a hole nothing is of use."""


class Tier:
    """Lookups, saves and loads of one engine.

    `handle` is asked for the space at every use: it answers None until it is known which one.
    """

    def __init__(
        self,
        settings: TierSettings,
        connection: Connection,
        rows: Rows,
        handle: Callable[[], SpaceHandle | None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.digest_weights: Callable[[], bytes] | None = None
        """Returns a digest of the weights in all workers' memory; takes long, and may raise."""
        self._settings = settings
        self._connection = connection
        self._rows = rows
        self._find_handle = handle
        self._clock = clock
        self._counters = connection.counters
        self._since: dict[str, float] = {}
        self._waits_until: float | None = None
        self._generation = b""
        self._empty = True
        """Whether the engine has computed nothing since all of its caches were empty."""
        self._wants_digest = False
        """Whether the generation is random although all of the engine's KV is of its present
        weights. The digest waits for a request, because a sleeping engine has no weights."""
        self._lookup_cache = self._empty_lookup_cache()
        self._asked: list[tuple[list[bytes], list[PendingCall]]] = []
        self._awaited: dict[str, list[bytes]] = {}
        """By request, the keys for which it was told to wait in this step."""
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
        """Of requests that have saved something and live."""
        self._saving: dict[int, Prefix] = {}
        """Of each job under way, its request's."""

    # ------------------------------------------------------------------------ lookups

    def request_began(self, request: str) -> None:
        """From now on `request` may look keys up."""
        now = self._clock()
        self._since[request] = now
        if self._waits_until is None:
            self._waits_until = now + self._settings.start_wait_ms / 1000

    def request_ended(self, request: str) -> None:
        """It looks nothing up and saves nothing any more."""
        self._since.pop(request, None)
        self._prefixes.pop(request, None)

    def lookup(self, key: bytes, request: str) -> LookupState:
        """Whether `key` is stored, as far as is known; what is not is asked at the step's end."""
        self._use()
        if self._open_handle() is None:
            if self._still_opens():
                return LookupState.LATER
            self._counters.bad("lookup", 1, "not_open")
            return LookupState.MISS
        answer = self._lookup_cache.look(key, self._since.setdefault(request, self._clock()))
        if answer is None:
            self._counters.bad("lookup", 1, "no_room")
            return LookupState.MISS
        if answer is LookupState.LATER:
            self._awaited.setdefault(request, []).append(key)
        return answer

    def end_step(self) -> None:
        """Asks for every key that this step wanted to know, and takes what was answered."""
        self._empty = self._empty and not self._since
        self._collect_lookups()
        self._prefetch_hits()
        unasked = self._lookup_cache.take_unasked()
        handle = self._open_handle()
        for first in range(0, len(unasked), self._keys_per_call):
            keys = unasked[first : first + self._keys_per_call]
            if handle is None:  # gone since it was looked for
                self._lookup_cache.settle(keys, [False] * len(keys), firm=False)
                continue
            names = self._rows.names(keys, self._generation)
            self._asked.append((keys, [handle.exists(part) for part in names]))

    def _collect_lookups(self) -> None:
        still: list[tuple[list[bytes], list[PendingCall]]] = []
        for keys, calls in self._asked:
            if not all(call.done() for call in calls):
                still.append((keys, calls))
                continue
            outcomes = [call.outcome() for call in calls]
            found = np.logical_and.reduce([outcome.good for outcome in outcomes])
            firm = all(_LOOKED_UP.issuperset(outcome.reasons) for outcome in outcomes)
            self._lookup_cache.settle(keys, found, firm)
        self._asked = still

    def _prefetch_hits(self) -> None:
        """Starts reading the leading hits that requests will learn of in the next step. The engine
        asks for full attention first, and needs only some blocks of its other groups."""
        awaited, self._awaited = self._awaited, {}
        for keys in awaited.values():
            group = keys[0][-_GROUP_BYTES:]
            hits = takewhile(self._lookup_cache.is_hit, (it for it in keys if it.endswith(group)))
            self._advise(SpaceHandle.prefetch, list(hits))

    def _advise(
        self, call: Callable[[SpaceHandle, PackedKeys], object], keys: Sequence[bytes]
    ) -> None:
        if keys and (handle := self._open_handle()) is not None:
            for part in self._rows.names(keys[: self._keys_per_call], self._generation):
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
        """Starts to store rows, which stay as they are until the job has ended.

        groups, positions: of each key, its group of layers and the place of its block in the
        prefix. What does not fit is left out from the tail of the prefix, and so is what the
        request saves later behind a block that was not stored. preceding: returns the keys before
        these. The request's first save touches them, or they would be evicted before it.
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
        """Starts to load blocks into rows, which nobody else touches until the job has ended."""
        where = np.asarray(rows, dtype=np.int64)
        step = min(self._keys_per_call, max(1, self._load_blocks_max // 4))
        pieces = [
            Piece(list(keys[first : first + step]), where[first : first + step])
            for first in range(0, len(keys), step)
        ]
        self._loads.add(job, pieces)

    def finished(self) -> list[JobEnd]:
        """Jobs that have ended since the last call."""
        drained, self._drained = self._drained, []
        return drained + self._noted(self._saves.poll(), self._loads.poll())

    def drain(self) -> None:
        """Waits until no call touches the rows, which deadlines bound; `finished` then tells of
        every job. Unless it is set otherwise, what was stored before is not found any more."""
        self._drained += self._noted(self._saves.drain(), self._loads.drain())
        self._asked.clear()
        self._lookup_cache = self._empty_lookup_cache()
        self._prefixes.clear()  # what comes now is stored from the head on, if anything is
        # After a change of weights, blocks of the old ones may still have come.
        if self._generation or not self._settings.keep_on_reset:
            self._renew()

    def weights_changed(self) -> None:
        """The engine has other weights: what was stored before is not found any more. Other engines
        find what is stored from now on only once no KV of the old weights is left in this one.
        Waits as `drain`."""
        before = self._generation
        self.drain()
        if self._generation == before:
            self._renew()
        self._wants_digest = self._empty

    def emptied(self) -> None:
        """The engine has emptied its prefix cache and, after a `drain`, its primary tier."""
        self._empty = True
        self._wants_digest = bool(self._generation)

    def close(self) -> None:
        """Ends every call and lets the rows go. Raises DeadlineExceeded while one still uses
        them: the memory must not be given back then."""
        self._connection.close()
        self._rows.close()

    def _renew(self) -> None:
        self._generation = os.urandom(GENERATION_BYTES)
        self._wants_digest = False
        self._counters.add("generations")

    def _use(self) -> None:
        """A request needs keys: replaces a random generation by the one that replicas share."""
        wanted, self._wants_digest, self._empty = self._wants_digest, False, False
        if not wanted or not self._settings.share_after_reset or self.digest_weights is None:
            return
        try:
            self._generation = self.digest_weights()[:GENERATION_BYTES]
        except Exception as error:  # the engine's own errors too: serving must go on
            self._counters.add("weights_unread")
            self._connection.log.warning(
                "this engine shares no blocks with others, because the weights in its memory "
                "could not be hashed: %s",
                error,
            )
        else:
            self._counters.add("generations_shared")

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
        """Names and memory of each part of its rows."""
        names = self._rows.names(piece.keys, self._generation)
        return zip(names, self._rows.segments(piece.rows), strict=True)

    def _nowhere(self, what: str, piece: Piece) -> PendingCall:
        def ended(outcome: Outcome) -> None:
            self._counters.bad(what, len(outcome.good), "not_open")

        return PendingCall(None, len(piece.keys), (), ended, "not_open")


def _runs(
    order: Sequence[int], groups: Sequence[int], positions: Sequence[int], longest: int
) -> Iterator[list[int]]:
    """Cuts places into runs of one group whose positions follow each other."""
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
