"""Retains and releases the blocks of KV leases in the background."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import BoundedSemaphore
from typing import Generic, TypeVar

from holdfast import Keys
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.space_handle import SpaceHandle

Group = TypeVar("Group", bound=Hashable)
Key = TypeVar("Key", bound=Hashable)
ORDERS_MAX = 1_024
_ROUND_KEYS = 512
_LOG_EVERY_S = 60.0


class KvLeases(Generic[Group, Key]):
    """Runs retain and release requests in order on one thread, because concurrent calls could
    overtake each other. No method blocks, and requests beyond `ORDERS_MAX` are dropped."""

    def __init__(
        self,
        connection: Connection,
        locate: Callable[[Group, Sequence[Key]], Iterable[tuple[SpaceHandle, Keys]]],
        handles: Callable[[], Iterable[SpaceHandle]],
    ) -> None:
        """`locate` returns the spaces that hold a group's blocks, and their keys in each. `handles`
        returns all of the engine's spaces."""
        self._connection = connection
        self._locate = locate
        self._handles = handles
        self._quiet_until = -math.inf
        self._room = BoundedSemaphore(ORDERS_MAX)
        self._thread = ThreadPoolExecutor(1, "holdfast-leases")
        self._closed = False

    def retain(self, lease: str, seconds: float, blocks: Mapping[Group, Sequence[Key]]) -> None:
        """Adds `blocks`, which are in prefix order, to a lease. With 0 seconds, it releases the
        whole lease instead. The nodes keep the leases, so any engine can do either."""
        if seconds:
            self._order(partial(self._retain, lease, seconds, blocks))
        else:
            self._order(partial(self._release, lease))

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

    def _release(self, lease: str) -> None:
        for handle in self._handles():
            handle.release_all(lease)

    def _retain(self, lease: str, seconds: float, blocks: Mapping[Group, Sequence[Key]]) -> None:
        """Works in rounds, each of which takes the next range of keys to all spaces. If the tenant
        reaches its limit, it has then retained a usable prefix of every KV shard, instead of one
        whole shard and nothing of the others."""
        rounds = -(-max(map(len, blocks.values()), default=0) // _ROUND_KEYS)
        for turn in range(rounds):
            calls = [
                handle.retain(names, seconds, lease)
                for group, keys in blocks.items()
                if (some := keys[len(keys) * turn // rounds : len(keys) * (turn + 1) // rounds])
                for handle, names in self._locate(group, some)
            ]
            reasons = {reason for call in calls for reason in call.outcome().reasons}
            if "retention_limit" in reasons:
                self._report_limit()
            if "timed_out" in reasons:
                return

    def _report_limit(self) -> None:
        if (now := time.monotonic()) >= self._quiet_until:
            self._quiet_until = now + _LOG_EVERY_S
            self._connection.log.warning(
                "a session is retained only in part, because it exceeds the half of the tenant's "
                "memory that can be retained: raise the quota or add memory (logged at most once "
                "a minute; retain_bad/retention_limit counts the blocks)"
            )
