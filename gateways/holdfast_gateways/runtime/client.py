"""One caller's connection to the cluster, with its open volumes and spaces."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

from holdfast import Cluster, Space, VectorIndex, Volume
from holdfast.errors import HoldfastError, InvalidArgument, NotFound
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_kvstore.runtime.waiting import on_loop

REOPEN_AFTER_S = 30.0
"""How often a handle is reopened, which checks the key. Calls on blocks leave that to the data
nodes, so this is how long they can continue on a node that has not heard of a revocation."""
_HANDLES_MAX = 256
Handle = TypeVar("Handle", Volume, Space, VectorIndex)
Result = TypeVar("Result")


class Handles(Generic[Handle]):
    """The most recently used handles, by name. Thread-safe.

    A handle becomes stale when its volume or space is deleted, even if a new one gets the same
    name. `is_stale` recognizes the error that a stale handle raises.
    """

    def __init__(
        self,
        open_by_name: Callable[[str], Handle],
        is_stale: Callable[[HoldfastError], bool],
        monotonic_s: Callable[[], float],
    ) -> None:
        self._open_by_name: Callable[[str], Handle] = open_by_name
        self._is_stale = is_stale
        self._monotonic_s = monotonic_s
        self._handles: LruCache[str, tuple[Handle, float]] = LruCache(_HANDLES_MAX)

    def run(self, name: str, action: Callable[[Handle], Result]) -> Result:
        """Calls `action` with the handle of `name`, and with a fresh one if that was stale."""
        if (handle := self._cached(name)) is not None:
            try:
                return action(handle)
            except HoldfastError as error:
                if not self._is_stale(error):
                    raise
                self._handles.pop(name)
        return action(self.open(name))

    async def run_async(self, name: str, action: Callable[[Handle], Awaitable[Result]]) -> Result:
        handle, due_s = self._handles.get(name) or (None, 0.0)
        if handle is not None and self._monotonic_s() >= due_s:
            handle = await on_loop(lambda: self._cached(name))
        if handle is not None:
            try:
                return await action(handle)
            except HoldfastError as error:
                if not self._is_stale(error):
                    raise
                self._handles.pop(name)
        return await action(await on_loop(lambda: self.open(name)))

    def open(self, name: str) -> Handle:
        """Returns a fresh handle, for work that cannot be repeated, such as reading a stream."""
        return self.keep(name, self._open_by_name(name))

    def keep(self, name: str, handle: Handle) -> Handle:
        self._handles.put(name, (handle, self._monotonic_s() + REOPEN_AFTER_S))
        return handle

    def _cached(self, name: str) -> Handle | None:
        if (found := self._handles.get(name)) is None:
            return None
        handle, due_s = found
        if self._monotonic_s() < due_s:
            return handle
        self.keep(name, handle)  # Other calls use the old handle while this one reopens it.
        try:
            return self.open(name)
        except HoldfastError as error:
            if error.retryable:  # Keep serving blocks while the metadata cluster is down.
                return handle
            self._handles.pop(name)
            raise


class Client:
    """The connection and the open handles that all calls with the same key share."""

    def __init__(self, cluster: Cluster, monotonic_s: Callable[[], float]) -> None:
        self.cluster = cluster
        self.volumes = Handles[Volume](cluster.volume, _is_volume_stale, monotonic_s)
        self.spaces = Handles[Space](cluster.space, _is_space_stale, monotonic_s)
        self.vector_indexes = Handles[VectorIndex](
            lambda path: cluster.vector_index(*path.split("/")), lambda _: False, monotonic_s
        )
        """The handles of vector indexes, by "volume/name"."""


def _is_volume_stale(error: HoldfastError) -> bool:
    return isinstance(error, NotFound) and error.reason is Reason.VOLUME_GONE


def _is_space_stale(error: HoldfastError) -> bool:
    """Returns whether an error may mean that the handle's space was deleted or replaced.

    A missing block does not raise, so NotFound refers to the space. InvalidArgument can mean that
    blocks have the wrong size for the handle, although a new space of that name would accept them.
    """
    return isinstance(error, NotFound | InvalidArgument)
