"""The asyncio form of the calls on small objects."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from holdfast._meta.audit.origin import CLIENT_ADDRESS, CLIENT_HOPS
from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.objects.values import ObjectDelete, ObjectInfo, ObjectPut
from holdfast.errors import InvalidArgument
from holdfast_kvstore.runtime.waiting import on_loop

_SMALL_BYTES_MAX = 256 << 10
_ITEMS_MAX = 128
_GATHER_S_MAX = 0.05
"""The longest time for which a batch waits for the previous one to finish."""
_Many = Callable[[list[Any]], list[Any]]
"""A `_many` call, which returns the result or the error of each item."""
_Calls = list[tuple[Any, asyncio.Future[Any]]]
_Group = tuple[object, ...]


class ObjectsAio:
    """`await volume.objects.aio.stat(key)`. Concurrent calls of a kind run as one `_many` call.

    Calls queue up while the previous batch runs, and then share round trips and chunk transfers.
    """

    def __init__(self, stat: _Many, open_: _Many, read: _Many, put: _Many, delete: _Many) -> None:
        self._stat, self._open, self._read, self._put, self._delete = stat, open_, read, put, delete
        self._gathering: dict[_Group, _Calls] = {}
        self._last: dict[_Group, asyncio.Task[None]] = {}

    async def stat(self, key: str, version: str | None = None) -> ObjectInfo:
        """See `Objects.stat`."""
        return await self._join(self._stat, (key, version))  # type: ignore[no-any-return]

    async def get(
        self, key: str, version: str | None = None
    ) -> tuple[PinnedFile[ObjectInfo], bytes | None]:
        """As `Objects.open`, but also returns the content of an object of up to 256 KiB. The
        returned file is then already closed. For a larger object, the content is None."""
        return await self._join(self._get, (key, version))  # type: ignore[no-any-return]

    async def put(self, put: ObjectPut) -> ObjectInfo:
        """See `Objects.put`."""
        return await self._join(self._put, put)  # type: ignore[no-any-return]

    async def delete(self, delete: ObjectDelete) -> ObjectInfo | None:
        """See `Objects.delete`."""
        return await self._join(self._delete, delete)  # type: ignore[no-any-return]

    def _join(self, many: _Many, item: object) -> asyncio.Future[Any]:
        loop = asyncio.get_running_loop()
        # A batch runs in its first caller's context, so group the calls by client address.
        group = (loop, many, CLIENT_ADDRESS.get(), CLIENT_HOPS.get())
        if (calls := self._gathering.get(group)) is None or len(calls) == _ITEMS_MAX:
            calls = self._gathering[group] = []
            self._last[group] = loop.create_task(
                self._run(group, many, calls, self._last.get(group))
            )
        calls.append((item, future := loop.create_future()))
        return future

    async def _run(
        self, group: _Group, many: _Many, calls: _Calls, previous: asyncio.Task[None] | None
    ) -> None:
        if previous is not None:
            await asyncio.wait([previous], timeout=_GATHER_S_MAX)
        if self._gathering.get(group) is calls:
            del self._gathering[group]
        outcomes = await on_loop(lambda: _outcomes(many, [item for item, _ in calls]))
        if self._last.get(group) is asyncio.current_task():
            del self._last[group]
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


def _outcomes(many: _Many, items: list[Any]) -> list[Any]:
    try:
        return many(items)
    except Exception as error:
        # An invalid argument fails the batch before anything is sent, so retry each item alone.
        if isinstance(error, TypeError | InvalidArgument) and len(items) > 1:
            return [_outcomes(many, [item])[0] for item in items]
        return [error] * len(items)
