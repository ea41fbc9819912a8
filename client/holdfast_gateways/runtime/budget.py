"""Divides an amount of memory among tenants."""

from __future__ import annotations

import asyncio
from collections import Counter


class Budget:
    """A tenant may hold as much as stays free, so half if it is alone. For one event loop."""

    def __init__(self, total_bytes: int) -> None:
        self._free = total_bytes
        self._held: Counter[str] = Counter()
        self._released = asyncio.Event()

    def has_room(self, tenant: str, size: int) -> bool:
        """Whether the tenant may take `size` more bytes."""
        held = self._held[tenant]
        return size <= self._free and (not held or held + size <= self._free - size)

    async def wait_for_room(self, tenant: str, size: int) -> None:
        """Returns when `has_room` holds. The caller sets the deadline."""
        while not self.has_room(tenant, size):
            self._released.clear()
            await self._released.wait()

    def add(self, tenant: str, size: int) -> None:
        """Takes bytes whether or not there is room, or with a negative size gives them back."""
        self._free -= size
        self._held[tenant] += size
        if not self._held[tenant]:
            del self._held[tenant]
        if size < 0:
            self._released.set()


class Reservation:
    """What one request or response holds of a budget."""

    def __init__(self, budget: Budget, tenant: str) -> None:
        self._budget = budget
        self._tenant = tenant
        self._size = 0

    async def take(self, size: int) -> None:
        """Gives back what it holds, waits for room, and holds `size` bytes."""
        self.resize(0)
        await self._budget.wait_for_room(self._tenant, size)
        self.resize(size)

    def resize(self, size: int) -> None:
        """Holds `size` bytes from now on, without waiting."""
        self._budget.add(self._tenant, size - self._size)
        self._size = size
