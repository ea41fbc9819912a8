"""The asyncio form of a volume's calls."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from holdfast._volumes.data.device_view import DeviceView, run_delegated, with_device_views
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.values import FOLLOW_S, Change, Entry
from holdfast_kvstore.runtime.waiting import in_thread, interruptible, on_loop

if TYPE_CHECKING:
    from holdfast._volumes.volume import Volume

_Arguments = ParamSpec("_Arguments")
_Result = TypeVar("_Result")
_PLAIN = frozenset([str, bytes, int, bool, float, type(None)])


class VolumeAio:
    """`await volume.aio.put(...)`: the calls of `Volume`, with the same arguments.

    `list` and `changes` are asynchronous iterators, and the calls of `volume.batch` are named
    `put_many` and so on. Calls run on the caller's event loop, and share batches. Only a call with
    a file object, an iterator or a GPU array gets a thread, because those may block.

    Cancelling a call that has begun waits for its end, so nothing uses its memory afterwards. A
    wait for changes ends at once.
    """

    def __init__(self, volume: Volume, namespace: Namespace) -> None:
        self._namespace = namespace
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
        self.changes_page = self._awaitable(volume.changes_page, may_idle=True)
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
            page = await self.changes_page(after, wait_s=FOLLOW_S if follow else 0)
            for change in page.changes:
                yield change
            if not page.more and not follow:
                return
            after = page.position

    def _awaitable(
        self, call: Callable[_Arguments, _Result], *, may_idle: bool = False
    ) -> Callable[_Arguments, Coroutine[Any, Any, _Result]]:
        """A call that `may_idle` takes no slot, because it would keep it for too long."""
        namespace = self._namespace

        def in_slot(work: Callable[[], _Result], may_block: bool) -> _Result:
            with interruptible():
                namespace.running_calls.take_until_end()
                if may_block:
                    namespace.large_transfers.take_until_end()
            return in_thread(work) if may_block else work()

        @wraps(call)
        async def run(*args: _Arguments.args, **kwargs: _Arguments.kwargs) -> _Result:
            ordered: Any = (args, kwargs)
            if not (is_plain := _PLAIN.issuperset(map(type, (*args, *kwargs.values())))):
                ordered = with_device_views(ordered)
            may_block = not is_plain and _may_block(ordered)
            work = partial(run_delegated, partial(call, *ordered[0], **ordered[1]))
            return await on_loop(work if may_idle else partial(in_slot, work, may_block))

        return run


def _may_block(argument: Any) -> bool:
    if type(argument) in _PLAIN:
        return False
    if isinstance(argument, list | tuple):
        return any(map(_may_block, argument))
    if type(argument) is dict:
        return any(map(_may_block, argument.values()))
    return isinstance(argument, DeviceView | Iterator) or hasattr(argument, "read")
