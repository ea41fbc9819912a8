"""The futures form of a space's calls."""

from __future__ import annotations

from typing import TypeVar

from holdfast._completions import Completions
from holdfast._kv.call import Call
from holdfast._kv.calls import SpaceCalls
from holdfast._kv.device_calls import ArrayCall
from holdfast._kv.keys import Keys
from holdfast._kv.pending import Pending
from holdfast._kv.results import (
    DeleteResult,
    ExistsResult,
    GetResult,
    PinResult,
    PutResult,
    StatResult,
)
from holdfast._memory.segments import BlockMemory, DeviceSegments

R = TypeVar("R")


class SpaceFutures:
    """The calls of `Space` without blocking: `space.futures.get(...)` returns a `Pending`."""

    def __init__(self, calls: SpaceCalls, completions: Completions) -> None:
        self._calls = calls
        self._completions = completions

    def match(
        self, keys: Keys, *, prefetch: bool = True, deadline: float | None = None
    ) -> Pending[int]:
        """See `Space.match`."""
        return Pending(self._calls.match(keys, prefetch, deadline), self._completions)

    def exists(
        self, keys: Keys, *, prompt: bool = False, deadline: float | None = None
    ) -> Pending[ExistsResult]:
        """See `Space.exists`."""
        return Pending(self._calls.exists(keys, prompt, deadline), self._completions)

    def touch(self, keys: Keys, *, deadline: float | None = None) -> Pending[ExistsResult]:
        """See `Space.touch`."""
        return Pending(self._calls.touch(keys, deadline), self._completions)

    def prefetch(self, keys: Keys, *, deadline: float | None = None) -> Pending[ExistsResult]:
        """See `Space.prefetch`."""
        return Pending(self._calls.prefetch(keys, deadline), self._completions)

    def get(
        self, keys: Keys, segments: BlockMemory, *, deadline: float | None = None
    ) -> Pending[GetResult]:
        """See `Space.get`."""
        pending = self._started(self._calls.get(keys, segments, deadline))
        if isinstance(segments, DeviceSegments):
            for region in segments.regions:
                if region._gets is not None:
                    region._gets.add(pending)
        return pending

    def put(
        self,
        keys: Keys,
        segments: BlockMemory,
        first_position: int = 0,
        *,
        deadline: float | None = None,
    ) -> Pending[PutResult]:
        """See `Space.put`."""
        return self._started(self._calls.put(keys, segments, first_position, deadline))

    def pin(
        self, keys: Keys, seconds: float, *, deadline: float | None = None
    ) -> Pending[PinResult]:
        """See `Space.pin`."""
        return Pending(self._calls.pin(keys, seconds, deadline), self._completions)

    def retain(
        self, keys: Keys, seconds: float, holder: str = "", *, deadline: float | None = None
    ) -> Pending[PinResult]:
        """See `Space.retain`."""
        return Pending(self._calls.retain(keys, seconds, holder, deadline), self._completions)

    def release(
        self, keys: Keys, holder: str = "", *, deadline: float | None = None
    ) -> Pending[PinResult]:
        """See `Space.release`."""
        return Pending(self._calls.release(keys, holder, deadline), self._completions)

    def delete(self, keys: Keys, *, deadline: float | None = None) -> Pending[DeleteResult]:
        """See `Space.delete`."""
        return Pending(self._calls.delete(keys, deadline), self._completions)

    def stat(self, keys: Keys, *, deadline: float | None = None) -> Pending[StatResult]:
        """See `Space.stat`."""
        return Pending(self._calls.stat(keys, deadline), self._completions)

    def _started(self, call: Call[R]) -> Pending[R]:
        return call.pending() if isinstance(call, ArrayCall) else Pending(call, self._completions)
