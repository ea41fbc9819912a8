"""A bounded cache of clients, one for each key that callers present."""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from threading import Lock

from holdfast import Cluster
from holdfast.errors import HoldfastError, Unauthenticated
from holdfast_gateways.runtime.claims import is_well_formed, loggable_tenant, with_loggable_id
from holdfast_gateways.runtime.client import Client
from holdfast_kvstore.objects.access import ANY_TENANT
from holdfast_kvstore.runtime.waiting import off_loop, on_loop

IDLE_S_MAX = 300.0
"""A client that no call has used for this long is closed."""
SWEEP_S = 5.0


@dataclass(eq=False, slots=True)
class _Entry:
    name: tuple[str, str] = field(repr=False)
    client: Client
    users: int = 0
    used_at_s: float = 0.0


class ClientCache:
    """Keeps up to `clients_max` clients, plus those that calls are using. Thread-safe.

    A client is never closed while a call uses it. A key that fails to authenticate is not kept,
    and displaces no other.

    Args:
        connect: Returns a cluster object that has not connected yet, for a tenant and a key.
        clients_max: The capacity. The least recently used client is closed first.
        monotonic_s: The clock.
    """

    def __init__(
        self,
        connect: Callable[[str, str], Cluster],
        clients_max: int,
        monotonic_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._connect = connect
        self._clients_max = clients_max
        self._monotonic_s = monotonic_s
        self._lock = Lock()
        self._entries: OrderedDict[tuple[str, str], _Entry] = OrderedDict()
        """The clients that have authenticated, the least recently used one first."""
        self._connecting: dict[tuple[str, str], _Entry] = {}

    def __len__(self) -> int:
        return len(self._entries)

    @contextmanager
    def lease(self, tenant: str, key: str) -> Iterator[Client]:
        """Yields the authenticated client of a key. If `tenant` is empty, the key determines it.

        Raises Unauthenticated, InvalidArgument, and the errors of connecting to the cluster.
        """
        if (tenant, key) not in self._entries and not is_well_formed(key):
            raise Unauthenticated(
                "the bearer token is malformed: pass a tenant's API key or an access key's token"
            )
        name = "" if tenant == ANY_TENANT else tenant
        is_quotable = loggable_tenant(tenant) == name
        entry = self._acquire(
            (name, key if (name, key) in self._entries else with_loggable_id(key))
        )
        try:
            self._authenticate(entry)
            yield entry.client
        except Unauthenticated:
            self._forget(entry)
            if is_quotable:
                raise
            raise Unauthenticated(
                "the key is not valid, or does not belong to the tenant that was named"
            ) from None
        finally:
            self._release(entry)

    async def enter(self, held: AsyncExitStack, tenant: str, key: str) -> Client:
        """Like `lease`, for a task on an event loop. The client is held until `held` is closed."""
        if (tenant, key) in self._entries:
            return held.enter_context(self.lease(tenant, key))
        return await on_loop(lambda: held.enter_context(self.lease(tenant, key)))

    def sweep(self) -> None:
        """Closes the clients that have been idle for long, and those whose keys were revoked."""
        oldest_s = self._monotonic_s() - IDLE_S_MAX
        self._close_unused(lambda entry: entry.used_at_s < oldest_s or _has_failed(entry))

    def close(self) -> None:
        """Closes every client. A client that is in use is closed when its last call ends."""
        with self._lock:
            self._clients_max = 0
        self._close_unused(lambda entry: True)

    def _acquire(self, name: tuple[str, str]) -> _Entry:
        with self._lock:
            entry = self._entries.get(name) or self._connecting.get(name)
            if entry is None:
                client = Client(self._connect(*name), self._monotonic_s)
                entry = self._connecting[name] = _Entry(name, client)
            entry.users += 1
            return entry

    def _authenticate(self, entry: _Entry) -> None:
        try:
            # Reading `cluster.tenant` connects, or raises the error that has ended the connection.
            if self._entries.get(entry.name) is entry:
                _ = entry.client.cluster.tenant
                return
            off_loop(lambda: entry.client.cluster.tenant)
        except HoldfastError:
            self._forget(entry)
            raise
        with self._lock:
            if self._connecting.get(entry.name) is entry:
                self._entries[entry.name] = self._connecting.pop(entry.name)

    def _forget(self, entry: _Entry) -> None:
        with self._lock:
            if self._entries.get(entry.name) is entry:
                del self._entries[entry.name]

    def _release(self, entry: _Entry) -> None:
        with self._lock:
            entry.users -= 1
            entry.used_at_s = self._monotonic_s()
            is_kept = self._entries.get(entry.name) is entry
            is_last = not entry.users
            if is_kept:
                self._entries.move_to_end(entry.name)
            elif is_last and self._connecting.get(entry.name) is entry:
                del self._connecting[entry.name]
        if is_last and not is_kept:
            _close(entry)
        if len(self._entries) > self._clients_max:
            self._close_unused(lambda _: len(self._entries) > self._clients_max)

    def _close_unused(self, is_due: Callable[[_Entry], bool]) -> None:
        with self._lock:
            due = [
                self._entries.pop(entry.name)
                for entry in list(self._entries.values())
                if not entry.users and is_due(entry)
            ]
        for entry in due:
            _close(entry)


def _has_failed(entry: _Entry) -> bool:
    """Returns whether a client has failed, as after a revocation. It sends no request."""
    try:
        _ = entry.client.cluster.tenant
    except HoldfastError:
        return True
    return False


def _close(entry: _Entry) -> None:
    def close() -> None:
        with suppress(HoldfastError):
            entry.client.cluster.close()

    try:
        asyncio.get_running_loop().run_in_executor(None, close)  # Closing joins threads.
    except RuntimeError:
        close()
