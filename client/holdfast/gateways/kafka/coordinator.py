"""The groups that this gateway coordinates."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager

from kio.schema.errors import ErrorCode

from holdfast.gateways._server.budget import Budget, Reservation
from holdfast.gateways.kafka.errors import KafkaError
from holdfast.gateways.kafka.group import MEMBER_BYTES, Group
from holdfast.gateways.kafka.peers import Peers

_TICK_S = 0.1
_LEASE_WAIT_S = 6.0
"""Longer than a newcomer waits for its lease, and shorter than the clients' request timeouts."""
_MEMORY_BYTES = 128 << 20


class Coordinator:
    """Used from one event loop. A group without members is forgotten; its offsets stay.

    It is remembered for as long as the cluster may describe its former members.
    """

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._budget = Budget(_MEMORY_BYTES)
        self._groups: dict[tuple[str, str], tuple[Group, Reservation]] = {}
        self._ticking: asyncio.Task[None] | None = None

    async def wait_for_lease(self, tenant: str, name: str) -> None:
        """Holds a request for a group that this gateway is about to coordinate."""
        peers, deadline_s = self._peers, time.monotonic() + _LEASE_WAIT_S
        while peers.awaits_lease() and peers.is_mine(tenant, name):
            if time.monotonic() > deadline_s:
                return
            await asyncio.sleep(_TICK_S)

    def coordinates(self, tenant: str, name: str) -> bool:
        """Returns whether this gateway may act on a group now."""
        return self._peers.is_mine(tenant, name) and self._peers.has_lease()

    def knows(self, tenant: str, name: str) -> bool:
        """Returns whether a group is in this gateway's memory."""
        return (tenant, name) in self._groups

    def adopt(self, tenant: str, name: str, group: Group) -> None:
        """Takes over a stored group, unless that has happened. Raises KafkaError."""
        if group.members and not self.knows(tenant, name) and self.coordinates(tenant, name):
            self._keep(tenant, name, group, size := group.size_bytes()).resize(size)

    def find(self, tenant: str, name: str) -> Group:
        """Returns a group, or an empty one. Raises KafkaError if it is not coordinated here."""
        if not self._peers.is_mine(tenant, name):
            raise KafkaError(ErrorCode.not_coordinator)
        if not self._peers.has_lease():
            raise KafkaError(ErrorCode.coordinator_not_available)
        entry = self._groups.get((tenant, name))
        return entry[0] if entry else Group()

    @contextmanager
    def change(self, tenant: str, name: str, added_bytes: int = 0) -> Iterator[Group]:
        """As `find`, and keeps the group afterwards. It may grow by `added_bytes`."""
        group = self.find(tenant, name)
        if self.knows(tenant, name) and not added_bytes:
            yield group
            return
        reservation = self._keep(tenant, name, group, added_bytes)
        try:
            yield group
        finally:
            reservation.resize(group.size_bytes())

    def groups_of(self, tenant: str) -> dict[str, Group]:
        """Returns the tenant's groups that have members."""
        groups = self._groups.items()
        return {key[1]: group for key, (group, _) in groups if key[0] == tenant and group.members}

    def _keep(self, tenant: str, name: str, group: Group, added_bytes: int) -> Reservation:
        if not self._budget.has_room(tenant, added_bytes + 2 * MEMBER_BYTES):
            message = "the tenant's groups have used their share of the gateway's memory"
            raise KafkaError(ErrorCode.group_max_size_reached, message)
        if self._ticking is None or self._ticking.done():
            self._ticking = asyncio.create_task(self._tick())
        entry = (group, Reservation(self._budget, tenant))
        return self._groups.setdefault((tenant, name), entry)[1]

    async def _tick(self) -> None:
        instances: set[str] = set()
        while self._groups:
            await asyncio.sleep(_TICK_S)
            now_s, has_lease = time.monotonic(), self._peers.has_lease()
            previous, instances = instances, self._peers.instances()
            for key, (group, reservation) in list(self._groups.items()):
                is_lost = instances != previous and not self._peers.is_mine(*key)
                count = len(group.members)
                if is_lost:
                    group.dismiss(ErrorCode.not_coordinator, now_s)
                elif has_lease:
                    group.tick(now_s)
                else:
                    group.dismiss(ErrorCode.coordinator_not_available, now_s)
                    group.hold(now_s)
                needed_until_s = max(group.not_before_s, group.stored_until_s)
                if is_lost or (not group.members and now_s > needed_until_s):
                    reservation.resize(0)
                    del self._groups[key]
                elif len(group.members) != count:
                    reservation.resize(group.size_bytes())
