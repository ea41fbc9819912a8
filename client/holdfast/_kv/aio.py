"""The asyncio form of a space's calls."""

from __future__ import annotations

import asyncio
import contextlib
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
from holdfast._memory.segments import BlockMemory

R = TypeVar("R")


class SpaceAio:
    """The calls of `Space` for asyncio: `await space.aio.get(...)`.

    Completions arrive through an event descriptor in the running loop, so no thread waits.
    Cancelling the task cancels the call, after which nothing writes to its segments.
    """

    def __init__(self, calls: SpaceCalls, completions: Completions) -> None:
        self._calls = calls
        self._completions = completions

    async def match(
        self, keys: Keys, *, prefetch: bool = True, deadline: float | None = None
    ) -> int:
        """See `Space.match`."""
        return await self._awaited(self._calls.match(keys, prefetch, deadline))

    async def exists(
        self, keys: Keys, *, prompt: bool = False, deadline: float | None = None
    ) -> ExistsResult:
        """See `Space.exists`."""
        return await self._awaited(self._calls.exists(keys, prompt, deadline))

    async def touch(self, keys: Keys, *, deadline: float | None = None) -> ExistsResult:
        """See `Space.touch`."""
        return await self._awaited(self._calls.touch(keys, deadline))

    async def prefetch(self, keys: Keys, *, deadline: float | None = None) -> ExistsResult:
        """See `Space.prefetch`."""
        return await self._awaited(self._calls.prefetch(keys, deadline))

    async def get(
        self, keys: Keys, segments: BlockMemory, *, deadline: float | None = None
    ) -> GetResult:
        """See `Space.get`."""
        return await self._awaited(self._calls.get(keys, segments, deadline))

    async def put(
        self,
        keys: Keys,
        segments: BlockMemory,
        first_position: int = 0,
        *,
        deadline: float | None = None,
    ) -> PutResult:
        """See `Space.put`."""
        return await self._awaited(self._calls.put(keys, segments, first_position, deadline))

    async def pin(self, keys: Keys, seconds: float, *, deadline: float | None = None) -> PinResult:
        """See `Space.pin`."""
        return await self._awaited(self._calls.pin(keys, seconds, deadline))

    async def retain(
        self, keys: Keys, seconds: float, holder: str = "", *, deadline: float | None = None
    ) -> PinResult:
        """See `Space.retain`."""
        return await self._awaited(self._calls.retain(keys, seconds, holder, deadline))

    async def release(
        self, keys: Keys, holder: str = "", *, deadline: float | None = None
    ) -> PinResult:
        """See `Space.release`."""
        return await self._awaited(self._calls.release(keys, holder, deadline))

    async def delete(self, keys: Keys, *, deadline: float | None = None) -> DeleteResult:
        """See `Space.delete`."""
        return await self._awaited(self._calls.delete(keys, deadline))

    async def stat(self, keys: Keys, *, deadline: float | None = None) -> StatResult:
        """See `Space.stat`."""
        return await self._awaited(self._calls.stat(keys, deadline))

    async def _awaited(self, call: Call[R]) -> R:
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[None] = loop.create_future()

        def settle() -> None:
            if _is_running(loop):
                _set(ended)
            else:
                # The loop is closed, so no task is waiting.
                with contextlib.suppress(RuntimeError):
                    loop.call_soon_threadsafe(_set, ended)

        if isinstance(call, ArrayCall):
            pending: Pending[R] = call.pending()
            pending.add_done_callback(lambda _pending: settle())
            try:
                await ended
            except BaseException:
                pending.cancel()
                raise
            return pending.result()
        operation = self._completions.start(call.start, settle)
        self._completions.watch(loop)
        try:
            await ended
        except BaseException:
            operation.cancel()
            raise
        finally:
            self._completions.unwatch(loop)
        return call.finish(operation)


def _is_running(loop: asyncio.AbstractEventLoop) -> bool:
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False


def _set(ended: asyncio.Future[None]) -> None:
    if not ended.done():
        ended.set_result(None)
