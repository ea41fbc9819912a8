"""Retains and releases the blocks of KV leases in the background."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import BoundedSemaphore
from typing import Generic, TypeVar

from holdfast import Keys
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.pending_call import PendingCall
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast_kvstore.runtime.lru import LruCache

Group = TypeVar("Group", bound=Hashable)
Key = TypeVar("Key", bound=Hashable)
KEYS_MAX = 1 << 19
"""The most keys remembered for all KV leases. A forgotten lease still expires on the nodes."""
_LEASE_KEYS_MIN = 16
"""Each lease counts as at least this many keys, to account for the memory of its id."""
ORDERS_MAX = 1_024
_ROUND_KEYS = 512


class KvLeases(Generic[Group, Key]):
    """Runs retain and release requests in order on one thread, because concurrent calls could
    overtake each other. No method blocks, and requests beyond `ORDERS_MAX` are dropped."""

    def __init__(
        self,
        connection: Connection,
        locate: Callable[[Group, Sequence[Key]], Iterable[tuple[SpaceHandle, Keys]]],
    ) -> None:
        """`locate` returns the spaces that hold a group's blocks, and their keys in each."""
        self._connection = connection
        self._locate = locate
        self._retained: LruCache[str, dict[Group, list[Key]]] = LruCache(KEYS_MAX)
        self._room = BoundedSemaphore(ORDERS_MAX)
        self._thread = ThreadPoolExecutor(1, "holdfast-leases")
        self._closed = False

    def replace(self, lease: str, seconds: float, blocks: Mapping[Group, Sequence[Key]]) -> None:
        """Retains `blocks`, which are in prefix order, and releases the lease's other blocks.

        With 0 seconds it releases `blocks` as well, since another engine may have retained them.
        """
        self._order(partial(self._replace, lease, seconds, blocks))

    def extend(self, lease: str, seconds: float, blocks: Mapping[Group, Sequence[Key]]) -> None:
        """Retains `blocks` in addition to those that the lease has."""
        self._order(partial(self._retain, lease, seconds, blocks))

    def close(self) -> None:
        """Drops the queued requests. Retained blocks stay retained until their lease expires."""
        self._closed = True
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _order(self, work: Callable[[], None]) -> None:
        if self._closed or not self._room.acquire(blocking=False):
            self._connection.counters.add("hints_dropped")
        else:
            self._thread.submit(self._run, work)

    def _run(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Exception:
            self._connection.log.exception("failed to retain or release the blocks of a lease")
        finally:
            self._room.release()

    def _replace(self, lease: str, seconds: float, blocks: Mapping[Group, Sequence[Key]]) -> None:
        former = self._retained.pop(lease) or {}
        ended = {group: [] if seconds else list(keys) for group, keys in blocks.items()}
        for group, keys in former.items():
            present = set(blocks.get(group, ()))
            ended.setdefault(group, []).extend(key for key in keys if key not in present)
        # Release first, to free some of the tenant's limit on retained memory.
        self._call(ended, lambda handle, keys: handle.release(keys, lease))
        if seconds:
            self._retain(lease, seconds, blocks)

    def _retain(self, lease: str, seconds: float, blocks: Mapping[Group, Sequence[Key]]) -> None:
        known = self._retained.peek(lease) or {}
        for group, keys in blocks.items():
            known[group] = list(dict.fromkeys((*known.get(group, ()), *keys)))
        self._retained.put(lease, known, max(_LEASE_KEYS_MIN, sum(map(len, known.values()))))
        self._call(blocks, lambda handle, keys: handle.retain(keys, seconds, lease))

    def _call(
        self,
        blocks: Mapping[Group, Sequence[Key]],
        start: Callable[[SpaceHandle, Keys], PendingCall],
    ) -> None:
        """Calls `start` in rounds, each of which takes the next range of keys to all spaces. If the
        tenant reaches its limit, it has then retained a usable prefix of every KV shard, instead of
        one whole shard and nothing of the others."""
        rounds = -(-max(map(len, blocks.values()), default=0) // _ROUND_KEYS)
        for turn in range(rounds):
            calls = [
                start(handle, names)
                for group, keys in blocks.items()
                if (some := keys[len(keys) * turn // rounds : len(keys) * (turn + 1) // rounds])
                for handle, names in self._locate(group, some)
            ]
            outcomes = [call.outcome() for call in calls]
            if any("timed_out" in outcome.reasons for outcome in outcomes):
                return
