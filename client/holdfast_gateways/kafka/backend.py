"""Makes the blocking calls to the cluster on worker threads, with the callers' own keys."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import TypeVar

from holdfast import Cluster, on_behalf_of
from holdfast_gateways.runtime.call_slots import CallSlots, QueuedCallSlots
from holdfast_gateways.runtime.client_cache import ClientCache

Result = TypeVar("Result")
_ADMISSION_S = 10.0
_LONG_POLLS_MAX = 256
_LOGINS_MAX = 8


@dataclass(frozen=True, slots=True)
class Caller:
    """An authenticated key at one address."""

    tenant: str
    host: str
    login: tuple[str, str] = field(default=("", ""), repr=False)
    """The tenant that it named, if any, and its key."""


class Backend:
    """Used from one event loop. Logins, long polls and other calls each have their own threads."""

    def __init__(self, clients: ClientCache, calls_max: int) -> None:
        self.clients = clients
        self.long_polls = CallSlots(_LONG_POLLS_MAX)
        self._slots = QueuedCallSlots(calls_max, _ADMISSION_S)
        self._logins = QueuedCallSlots(_LOGINS_MAX, _ADMISSION_S)
        threads = calls_max + _LONG_POLLS_MAX + _LOGINS_MAX
        self._threads = ThreadPoolExecutor(threads, "gateway-call")

    async def log_in(self, tenant: str, key: str, host: str) -> Caller:
        """Asks the cluster about a key. Raises Unauthenticated, and the errors of connecting."""

        def identify(cluster: Cluster) -> str:
            cluster.gateways("kafka")  # A cached client may not know yet that its key was revoked.
            return cluster.tenant

        await self._logins.take(host)
        try:
            caller = Caller("", host, (tenant, key))
            return replace(caller, tenant=await self.run(caller, identify))
        finally:
            self._logins.give_back(host)

    async def call(self, caller: Caller, action: Callable[[Cluster], Result]) -> Result:
        """Calls `action` in one of the tenant's slots. Raises its errors, and Busy."""
        await self._slots.take(caller.tenant)
        try:
            return await self.run(caller, action)
        finally:
            self._slots.give_back(caller.tenant)

    async def run(self, caller: Caller, action: Callable[[Cluster], Result]) -> Result:
        """As `call`, for a task that holds a slot. A cancellation waits for the thread."""

        def work() -> Result:
            with on_behalf_of(caller.host), self.clients.lease(*caller.login) as client:
                return action(client.cluster)

        future = asyncio.get_running_loop().run_in_executor(self._threads, work)
        try:
            return await asyncio.shield(future)
        except asyncio.CancelledError:
            await asyncio.gather(future, return_exceptions=True)
            raise

    def close(self) -> None:
        """Closes the clients, and waits for the calls in progress, each of which has a deadline."""
        self.clients.close()
        self._threads.shutdown()
