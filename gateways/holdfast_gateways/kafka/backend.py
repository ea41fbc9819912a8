"""Calls the cluster with each caller's own key, and limits each tenant's concurrent calls."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TypeVar

from holdfast import Cluster, on_behalf_of
from holdfast_gateways.runtime.call_slots import CallSlots, QueuedCallSlots
from holdfast_gateways.runtime.client_cache import ClientCache
from holdfast_gateways.runtime.gateway import ADMISSION_S
from holdfast_kvstore.runtime.waiting import on_loop

Result = TypeVar("Result")
_LONG_POLLS_MAX = 256
_LOGINS_MAX = 8


@dataclass(frozen=True, slots=True)
class Caller:
    """An authenticated client: its tenant, its IP address and its credentials."""

    tenant: str
    host: str
    login: tuple[str, str] = field(default=("", ""), repr=False)
    """The tenant that the client named at login, if any, and the client's key."""


class Backend:
    """Calls the cluster from one event loop. Each call takes a slot, which limits concurrency.
    Logins, long polls and other calls have separate slots."""

    def __init__(self, clients: ClientCache, calls_max: int) -> None:
        self._clients = clients
        self.long_polls = CallSlots(_LONG_POLLS_MAX)
        self._slots = QueuedCallSlots(calls_max, ADMISSION_S)
        self._logins = QueuedCallSlots(_LOGINS_MAX, ADMISSION_S)

    async def log_in(self, tenant: str, key: str, host: str) -> Caller:
        """Returns the caller that a key identifies. Raises Unauthenticated or connection errors."""

        def identify(cluster: Cluster) -> str:
            cluster.gateways("kafka")  # Asks the cluster, as a cached key may have been revoked.
            return cluster.tenant

        await self._logins.take(host)
        try:
            caller = Caller("", host, (tenant, key))
            return replace(caller, tenant=await self.run(caller, identify))
        finally:
            self._logins.give_back(host)

    async def call(self, caller: Caller, action: Callable[[Cluster], Result]) -> Result:
        """Calls `action` once the tenant has a free slot. Raises Busy, and the action's errors."""
        await self._slots.take(caller.tenant)
        try:
            return await self.run(caller, action)
        finally:
            self._slots.give_back(caller.tenant)

    async def run(self, caller: Caller, action: Callable[[Cluster], Result]) -> Result:
        """Calls `action` for a task that holds a slot. If cancelled, it lets `action` finish."""

        def work() -> Result:
            with on_behalf_of(caller.host), self._clients.lease(*caller.login) as client:
                return action(client.cluster)

        return await on_loop(work)
