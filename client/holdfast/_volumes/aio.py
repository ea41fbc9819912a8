"""The asyncio form of a volume's calls."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from concurrent.futures import Executor
from contextvars import copy_context
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from holdfast._volumes.data.device_view import run_delegated, with_device_views
from holdfast._volumes.values import POLL_S, Change, Entry

if TYPE_CHECKING:
    from holdfast._volumes.volume import Volume

_Arguments = ParamSpec("_Arguments")
_Result = TypeVar("_Result")


class VolumeAio:
    """`await volume.aio.put(...)`: the calls of `Volume`, with the same arguments.

    `list` and `changes` are asynchronous iterators, and the calls of `volume.batch` are named
    `put_many` and so on. Up to 64 calls of a cluster object run at a time, and share batches.
    Cancelling a call that has begun waits for its end, so nothing uses its memory afterwards.
    """

    def __init__(self, volume: Volume, executor: Executor) -> None:
        self._executor = executor
        self.get = self._awaitable(volume.get)
        self.read_into = self._awaitable(volume.read_into)
        self.stat = self._awaitable(volume.stat)
        self.exists = self._awaitable(volume.exists)
        self.put = self._awaitable(volume.put)
        self.write = self._awaitable(volume.write)
        self.append = self._awaitable(volume.append)
        self.truncate = self._awaitable(volume.truncate)
        self.set_attributes = self._awaitable(volume.set_attributes)
        self.mkdir = self._awaitable(volume.mkdir)
        self.symlink = self._awaitable(volume.symlink)
        self.link = self._awaitable(volume.link)
        self.rename = self._awaitable(volume.rename)
        self.copy = self._awaitable(volume.copy)
        self.delete = self._awaitable(volume.delete)
        self.undelete = self._awaitable(volume.undelete)
        self.list_page = self._awaitable(volume.list_page)
        self.changes_page = self._awaitable(volume.changes_page)
        self.put_many = self._awaitable(volume.batch.put)
        self.get_many = self._awaitable(volume.batch.get)
        self.stat_many = self._awaitable(volume.batch.stat)
        self.delete_many = self._awaitable(volume.batch.delete)
        self.info = self._awaitable(volume.info)
        self.snapshot = self._awaitable(volume.snapshot)
        self.clone = self._awaitable(volume.clone)
        self.rollback = self._awaitable(volume.rollback)

    async def list(
        self, prefix: str = "", *, recursive: bool = False, start_after: str = ""
    ) -> AsyncIterator[Entry]:
        """See `Volume.list`."""
        token = None
        while True:
            page = await self.list_page(
                prefix, recursive=recursive, start_after=start_after, token=token
            )
            for entry in page.entries:
                yield entry
            if (token := page.next_token) is None:
                return

    async def changes(
        self, after: int | None = None, *, follow: bool = False
    ) -> AsyncIterator[Change]:
        """See `Volume.changes`."""
        while True:
            page = await self.changes_page(after)
            for change in page.changes:
                yield change
            after = page.position
            if not page.more:
                if not follow:
                    return
                await asyncio.sleep(POLL_S)

    def _awaitable(
        self, call: Callable[_Arguments, _Result]
    ) -> Callable[_Arguments, Coroutine[Any, Any, _Result]]:
        executor = self._executor

        @wraps(call)
        async def run(*args: _Arguments.args, **kwargs: _Arguments.kwargs) -> _Result:
            ordered = partial(call, *with_device_views(args), **with_device_views(kwargs))
            started = executor.submit(copy_context().run, run_delegated, ordered)
            waited = asyncio.wrap_future(started)
            try:
                return await asyncio.shield(waited)
            except asyncio.CancelledError:
                if not started.cancel():
                    await asyncio.gather(waited, return_exceptions=True)
                raise

        return run
