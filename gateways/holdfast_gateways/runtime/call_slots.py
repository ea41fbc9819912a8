"""Limits concurrent calls and their memory, fairly among tenants. Each call takes one slot."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Condition

from holdfast.errors import Busy

_HELD_PER_FREE_MAX = 3
"""A tenant may hold this many slots for each free slot. A lone tenant thus gets three quarters."""
_STANDING_PART = 4
"""A queue refuses new calls once its oldest call has waited for `wait_s` divided by this."""


class CallSlots:
    """Shares slots among tenants by dynamic thresholds (Choudhury and Hahne, 1998). Thread-safe.

    The fewer slots are free, the fewer one tenant may hold. The last free slot goes only to a
    tenant that has none.
    """

    def __init__(self, slots: int, per_tenant_max: int | None = None) -> None:
        self._per_tenant_max = per_tenant_max
        self._slots = self._free = slots
        self._held: Counter[str] = Counter()
        self._changed = Condition()

    def try_take(self, tenant: str) -> bool:
        with self._changed:
            held, free = self._held[tenant], self._free
            if (
                held >= _HELD_PER_FREE_MAX * free
                or (held and free == 1)
                or held == self._per_tenant_max
            ):
                return False
            self._held[tenant] += 1
            self._free -= 1
            return True

    def take(self, tenant: str, wait_s: float) -> bool:
        """Waits up to `wait_s` for a slot, and returns whether it has taken one."""
        with self._changed:
            return self._changed.wait_for(lambda: self.try_take(tenant), wait_s)

    def give_back(self, tenant: str) -> None:
        with self._changed:
            self._changed.notify_all()
            self._free += 1
            self._held[tenant] -= 1
            if not self._held[tenant]:
                del self._held[tenant]

    def held_by(self, tenant: str) -> int:
        return self._held[tenant]

    def refusal(self) -> Busy:
        return Busy(
            f"the tenant has used its share of the gateway's limit of {self._slots} calls: retry"
        )

    @contextmanager
    def hold(self, tenant: str, wait_s: float = 0) -> Iterator[None]:
        """Holds a slot while the context is open. Raises Busy if none is free within `wait_s`."""
        if not self.take(tenant, wait_s):
            raise self.refusal()
        try:
            yield
        finally:
            self.give_back(tenant)


class QueuedCallSlots:
    """`CallSlots` for one event loop, where a call may wait up to `wait_s` for its slot."""

    def __init__(self, slots: int, wait_s: float, per_tenant_max: int | None = None) -> None:
        self._slots = CallSlots(slots, per_tenant_max)
        self._wait_s = wait_s
        self._queues: dict[str, deque[tuple[float, asyncio.Future[None]]]] = {}

    async def take(self, tenant: str) -> None:
        """Waits for a slot. Raises Busy on a timeout, or at once if the queue is not moving."""
        if tenant not in self._queues and self._slots.try_take(tenant):
            return
        loop = asyncio.get_running_loop()
        queue = self._queues.setdefault(tenant, deque())
        if queue and loop.time() - queue[0][0] > self._wait_s / _STANDING_PART:
            raise self._slots.refusal()
        granted: asyncio.Future[None] = loop.create_future()
        queue.append(waiter := (loop.time(), granted))
        try:
            await asyncio.wait([granted], timeout=self._wait_s)
        except BaseException:
            if granted.done():
                self.give_back(tenant)
            raise
        finally:
            if not granted.done():
                queue.remove(waiter)
                if not queue:
                    del self._queues[tenant]
        if not granted.done():
            raise self._slots.refusal()

    def give_back(self, tenant: str) -> None:
        """Frees a slot. Of the waiting tenants, the one with the fewest slots goes first."""
        self._slots.give_back(tenant)
        while self._queues:
            first = min(self._queues, key=self._slots.held_by)
            if not self._slots.try_take(first):
                return
            queue = self._queues.pop(first)
            queue.popleft()[1].set_result(None)
            if queue:
                self._queues[first] = queue  # Requeue at the end, so that tied tenants take turns.


class Budget:
    """Memory that tenants share on one event loop. A tenant that already holds memory can take more
    only if its new total does not exceed what would remain free."""

    def __init__(self, total_bytes: int) -> None:
        self._free = total_bytes
        self._held: Counter[str] = Counter()
        self._released = asyncio.Event()

    def has_room(self, tenant: str, size: int) -> bool:
        held = self._held[tenant]
        return size <= self._free and (not held or held + size <= self._free - size)

    async def wait_for_room(self, tenant: str, size: int) -> None:
        """Waits until `has_room` is true. The caller must apply its own timeout."""
        while not self.has_room(tenant, size):
            self._released.clear()
            await self._released.wait()

    def add(self, tenant: str, size: int) -> None:
        """Takes `size` bytes, even if there is no room. A negative size releases bytes."""
        self._free -= size
        self._held[tenant] += size
        if not self._held[tenant]:
            del self._held[tenant]
        if size < 0:
            self._released.set()


class Reservation:
    """The bytes of a `Budget` that one request or response holds."""

    def __init__(self, budget: Budget, tenant: str) -> None:
        self._budget = budget
        self._tenant = tenant
        self._size = 0

    async def take(self, size: int) -> None:
        """Releases the bytes held so far, waits for room, and then holds `size` bytes."""
        self.resize(0)
        await self._budget.wait_for_room(self._tenant, size)
        self.resize(size)

    def resize(self, size: int) -> None:
        """Holds `size` bytes from now on, without waiting."""
        self._budget.add(self._tenant, size - self._size)
        self._size = size

    def grow(self, size: int) -> None:
        self.resize(self._size + size)
