"""A handle of one space whose calls never block and never raise."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from holdfast import ExistsResult, HostShare, Keys, Pending, Region, Segments, Space, Status
from holdfast.engines._core.circuit_breaker import CircuitBreaker
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.pending_call import Outcome, PendingCall, reason_of
from holdfast.engines._core.settings import EngineSettings
from holdfast.engines._identity.fingerprint import Fingerprint
from holdfast.errors import HoldfastError, NotFound, Unauthenticated

CLOSE_S = 10.0
"""How long closing a region waits for the calls that still use it."""
_FOUND = (Status.HIT,)
_KEPT = (Status.STORED, Status.PRESENT)
_GONE = (Status.HIT, Status.MISS)
_NO_RESPONSE = frozenset({"timed_out", "unknown", "node_down", "deadline_exceeded", "unavailable"})
"""The failure reasons which mean that no node responded."""


class _Connection(Protocol):
    """The parts of `Connection` that a handle uses."""

    settings: EngineSettings
    counters: Counters
    breaker: CircuitBreaker

    def reopen(self) -> None: ...


class SpaceHandle:
    """A space as `Connection.open` returns it. Calls are misses until the space has been opened."""

    def __init__(
        self,
        name: str,
        fingerprint: Fingerprint,
        block_bytes: int,
        connection: _Connection,
        parts: int = 1,
        readers: int = 1,
    ) -> None:
        self.name = name
        self.fingerprint = fingerprint
        self.block_bytes = block_bytes
        self.parts = parts
        """The number of stored blocks into which each of the engine's blocks is split."""
        self.readers = readers
        """The number of this host's processes that load the same blocks."""
        self.refused: HoldfastError | None = None
        """The error with which the cluster has refused to open the space, if it has."""
        self._connection = connection
        self._counters = connection.counters
        self._space: Space | None = None
        self._share: HostShare | None = None
        self._opened: list[Callable[[], object]] = []
        self._listeners: list[Callable[[], object]] = []

    @property
    def ready(self) -> bool:
        return self._space is not None

    def attach(self, space: Space, share: HostShare | None = None) -> None:
        """Starts using the space. Loads go through `share`, if there is one."""
        self._share, self._space = share, space
        self.refused = None
        self._call_opened()

    def detach(self) -> None:
        """Stops using the space. Calls are misses until the next `attach`."""
        self._space = None

    def refuse(self, error: HoldfastError) -> None:
        """Records that the cluster has refused to open the space, and notifies the callbacks."""
        self.refused = error
        self._call_opened()

    def when_settled(self, callback: Callable[[], object]) -> None:
        """Calls `callback` when the space has been opened or refused, or at once if it already has.
        The callback may run on any thread, and must be short."""
        self._opened.append(callback)
        if self.ready or self.refused is not None:
            # The check comes after the append, so a callback is never missed, but may run twice.
            self._call_opened()

    def whenever_settled(self, callback: Callable[[], object]) -> None:
        """Like `when_settled`, but calls `callback` again after every reopening or refusal."""
        self._listeners.append(callback)
        if self.ready or self.refused is not None:
            callback()

    def _call_opened(self) -> None:
        waiting, self._opened = self._opened, []
        for callback in (*waiting, *self._listeners):
            callback()

    def preregister(self, regions: Iterable[Region]) -> None:
        """Registers memory with the RDMA devices in the background, if the space is open."""
        if (space := self._space) is not None:
            for region in regions:
                space.preregister(region, wait=False)

    def exists(self, keys: Keys, *, prompt: bool = False) -> PendingCall:
        """Starts a lookup. `prompt` marks the one that belongs to a later `count_prompt`."""
        return self._start("lookup", keys, _FOUND, partial(self.start_lookup, keys, prompt))

    def start_lookup(self, keys: Keys, prompt: bool, space: Space) -> Pending[ExistsResult]:
        deadline_s = self._connection.settings.lookup_deadline_ms / 1000
        return space.futures.exists(keys, prompt=prompt, deadline=deadline_s)

    def count_prompt(self, blocks: int, hit_blocks: int) -> None:
        """Counts a request in the cluster's hit rate, if the space is open."""
        if (space := self._space) is not None:
            with suppress(HoldfastError):
                space.count_prompt(blocks, hit_blocks)

    @property
    def load_s(self) -> float:
        return self._connection.settings.load_deadline_ms / 1000

    @property
    def save_s(self) -> float:
        return self._connection.settings.save_deadline_ms / 1000

    def get(self, keys: Keys, segments: Segments, deadline_s: float | None = None) -> PendingCall:
        """Starts reading blocks into `segments`. The default deadline is `load_s`."""
        if deadline_s is None:
            deadline_s = self.load_s

        def call(space: Space) -> Pending[Any]:
            if (share := self._share) is not None:
                return share.get(space, keys, segments, deadline=deadline_s)
            return space.futures.get(keys, segments, deadline=deadline_s)

        return self._start("load", keys, _FOUND, call)

    def put(
        self,
        keys: Keys,
        segments: Segments,
        first_position: int = 0,
        deadline_s: float | None = None,
    ) -> PendingCall:
        """Starts storing blocks from `segments`, which must not change until the call ends. The
        default deadline is `save_s`."""
        if deadline_s is None:
            deadline_s = self.save_s
        return self._start(
            "save",
            keys,
            _KEPT,
            lambda space: space.futures.put(keys, segments, first_position, deadline=deadline_s),
        )

    def attempt(self, keys: Keys, call: Callable[[Space], Pending[Any]]) -> PendingCall:
        """Starts a call that is optional, or that the caller can retry in another way. It affects
        the counters and the circuit breaker only if the caller passes its outcome to `note`."""
        space, pending, why = self._space, None, "outage"
        if space is not None and not self._connection.breaker.failing:
            try:
                pending = call(space)
            except HoldfastError as error:
                why = reason_of(error)
        return PendingCall(pending, len(keys), _FOUND + _KEPT, lambda _outcome: None, why)

    def touch(self, keys: Keys) -> PendingCall:
        return self._advise("touch", keys, lambda it: it.futures.touch(keys, deadline=self.load_s))

    def prefetch(self, keys: Keys) -> PendingCall:
        """Starts marking blocks as used, and makes the nodes read them from flash."""
        return self._advise(
            "prefetch", keys, lambda it: it.futures.prefetch(keys, deadline=self.load_s)
        )

    def retain(self, keys: Keys, seconds: float, holder: str) -> PendingCall:
        return self._advise(
            "retain",
            keys,
            lambda it: it.futures.retain(keys, seconds, holder, deadline=self.save_s),
        )

    def release_all(self, holder: str) -> None:
        """Ends a holder's retention. Unlike the other calls, this one waits for the nodes."""
        space = self._space
        if space is None:
            return self._counters.add("release_bad/not_open")
        try:
            ended = space.release_all(holder, deadline=self.save_s)
        except HoldfastError as error:
            return self._counters.add(f"release_bad/{reason_of(error)}")
        return self._counters.add("release_blocks_good", ended.blocks if ended else 0)

    def _advise(self, what: str, keys: Keys, call: Callable[[Space], Pending[Any]]) -> PendingCall:
        """Starts a call that is counted even if nobody reads its outcome. Serving does not depend
        on it, so it neither opens the circuit breaker nor uses up its trial call."""
        started = self.attempt(keys, call)
        started.when_done(lambda: self._count(what, started.outcome()))
        return started

    def delete(self, keys: Keys) -> PendingCall:
        """Starts deleting blocks. A key that was not stored also counts as good."""
        return self._start(
            "delete", keys, _GONE, lambda space: space.futures.delete(keys, deadline=self.save_s)
        )

    def _start(
        self,
        what: str,
        keys: Keys,
        good: tuple[Status, ...],
        call: Callable[[Space], Pending[Any]],
    ) -> PendingCall:
        space = self._space
        not_started = partial(PendingCall, None, len(keys), good, partial(self._count, what))
        if space is None:
            return not_started("refused" if self.refused else "not_open")
        if not self._connection.breaker.allows():
            return not_started("outage")
        try:
            pending = call(space)
        except HoldfastError as error:
            if isinstance(error, NotFound | Unauthenticated):
                self._leave(space)
            return not_started(reason_of(error))
        return PendingCall(pending, len(keys), good, partial(self._ended, what, space))

    def _leave(self, space: Space) -> None:
        """Reopens the space in the background. It detaches only if `space` is still the current
        one, because a call that ends late may belong to an older `Space`."""
        if self._space is space:
            self.detach()
        self._connection.reopen()

    def _count(self, what: str, outcome: Outcome) -> None:
        good = int(outcome.good.sum())
        self._counters.add(f"{what}_blocks_good", good)
        self._counters.add(f"{what}_blocks_bad", len(outcome.good) - good)
        for reason, count in outcome.reasons.items():
            self._counters.add(f"{what}_bad/{reason}", count)

    def _ended(self, what: str, space: Space, outcome: Outcome) -> None:
        if "not_found" in outcome.reasons:
            self._leave(space)
        self.note(what, outcome)

    def note(self, what: str, outcome: Outcome) -> None:
        """Reports a call's outcome to the counters (named by `what`) and the circuit breaker."""
        self._count(what, outcome)
        unanswered = sum(count for why, count in outcome.reasons.items() if why in _NO_RESPONSE)
        if "corrupt" in outcome.reasons:
            self._connection.breaker.wrong()
        if unanswered and unanswered >= len(outcome.good):
            self._connection.breaker.bad(max(outcome.reasons, key=lambda why: outcome.reasons[why]))
        elif len(outcome.good) and "cancelled" not in outcome.reasons:
            self._connection.breaker.good()
