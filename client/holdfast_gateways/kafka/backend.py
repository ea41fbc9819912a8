"""Calls the cluster with the callers' own keys, within their tenants' slots."""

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
    """An authenticated key at one address."""

    tenant: str
    host: str
    login: tuple[str, str] = field(default=("", ""), repr=False)
    """The tenant that it named, if any, and its key."""


class Backend:
    """Used from one event loop. Logins, long polls and other calls each have their own slots."""

    def __init__(self, clients: ClientCache, calls_max: int) -> None:
        self._clients = clients
        self.long_polls = CallSlots(_LONG_POLLS_MAX)
        self._slots = QueuedCallSlots(calls_max, ADMISSION_S)
        self._logins = QueuedCallSlots(_LOGINS_MAX, ADMISSION_S)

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
        """As `call`, for a task that holds a slot. A cancellation waits for the call's end."""

        def work() -> Result:
            with on_behalf_of(caller.host), self._clients.lease(*caller.login) as client:
                return action(client.cluster)

        return await on_loop(work)
