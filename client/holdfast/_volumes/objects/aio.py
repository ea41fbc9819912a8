"""The asyncio form of the calls on small objects."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from holdfast._meta.audit.origin import CLIENT_ADDRESS, CLIENT_HOPS
from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.objects.values import ObjectDelete, ObjectInfo, ObjectPut
from holdfast_kvstore.runtime.waiting import on_loop

_SMALL_BYTES_MAX = 256 << 10
_ITEMS_MAX = 128
_Many = Callable[[list[Any]], list[Any]]
"""Returns the result or the error of each item."""
_Calls = list[tuple[Any, asyncio.Future[Any]]]


class ObjectsAio:
    """`await volume.objects.aio.stat(key)`. Calls from one turn of a loop run as one `_many` call.

    They then share their round trips and their transfer of chunks, without waiting for each other.
    """

    def __init__(self, stat: _Many, open_: _Many, read: _Many, put: _Many, delete: _Many) -> None:
        self._stat, self._open, self._read, self._put, self._delete = stat, open_, read, put, delete
        self._turns: dict[tuple[object, ...], _Calls] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def stat(self, key: str, version: str | None = None) -> Awaitable[ObjectInfo]:
        """See `Objects.stat`."""
        return self._join(self._stat, (key, version))

    def get(
        self, key: str, version: str | None = None
    ) -> Awaitable[tuple[PinnedFile[ObjectInfo], bytes | None]]:
        """As `Objects.open`. An object of up to 256 KiB is returned closed, with its content."""
        return self._join(self._get, (key, version))

    def put(self, put: ObjectPut) -> Awaitable[ObjectInfo]:
        """See `Objects.put`."""
        return self._join(self._put, put)

    def delete(self, delete: ObjectDelete) -> Awaitable[ObjectInfo | None]:
        """See `Objects.delete`."""
        return self._join(self._delete, delete)

    def _join(self, many: _Many, item: object) -> asyncio.Future[Any]:
        loop = asyncio.get_running_loop()
        # The calls run in the context of the first one, so they must be for the same client.
        turn = (loop, many, CLIENT_ADDRESS.get(), CLIENT_HOPS.get())
        if (calls := self._turns.get(turn)) is None or len(calls) == _ITEMS_MAX:
            calls = self._turns[turn] = []
            self._tasks.add(task := loop.create_task(self._run(turn, many, calls)))
            task.add_done_callback(self._tasks.discard)
        calls.append((item, future := loop.create_future()))
        return future

    async def _run(self, turn: tuple[object, ...], many: _Many, calls: _Calls) -> None:
        if self._turns.get(turn) is calls:
            del self._turns[turn]
        try:
            outcomes = await on_loop(lambda: many([item for item, _ in calls]))
        except Exception as error:
            outcomes = [error] * len(calls)
        for (_, future), outcome in zip(calls, outcomes, strict=True):
            if not future.done():
                is_error = isinstance(outcome, Exception)
                future.set_exception(outcome) if is_error else future.set_result(outcome)

    def _get(self, names: list[Any]) -> list[Any]:
        files = self._open(names)
        opened = [it for it in files if isinstance(it, PinnedFile)]
        small = [it for it in opened if it.info.size <= _SMALL_BYTES_MAX]
        try:
            contents = dict(zip(small, self._read([(it, 0, None) for it in small]), strict=True))
        finally:
            for each in small:
                each.close()
        outcomes = [contents.get(it) if isinstance(it, PinnedFile) else it for it in files]
        pairs = zip(files, outcomes, strict=True)
        return [it if isinstance(it, Exception) else (file, it) for file, it in pairs]
