"""The groups that this gateway coordinates."""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager

from kio.schema.errors import ErrorCode

from holdfast_gateways.kafka.codec import Request
from holdfast_gateways.kafka.errors import KafkaError
from holdfast_gateways.kafka.group import MEMBER_BYTES, Group, Member, Scope, covers
from holdfast_gateways.kafka.peers import Peers
from holdfast_gateways.runtime.call_slots import Budget, Reservation
from holdfast_kvstore.streams.subscriptions import subscribed

_TICK_S = 0.1
_LEASE_WAIT_S = 6.0
"""The longest that a request waits for the gateway lease. It is longer than a new gateway needs to
get its lease, and shorter than the clients' request timeouts."""
_MEMORY_BYTES = 128 << 20
_OFFERS_MAX = 4096


class Coordinator:
    """Holds this gateway's consumer groups. It must be used from one event loop.

    A group without members is forgotten once its stored membership has expired. Its offsets stay.

    The holder of a key must not be able to see or delay the consumers of topics that the key may
    not read. One group name can therefore stand for several `Group`s with disjoint topics, each of
    which rebalances on its own.
    """

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._budget = Budget(_MEMORY_BYTES)
        self._groups: dict[tuple[str, str], dict[Group, Reservation]] = {}
        self._ticking: asyncio.Task[None] | None = None
        self._offers: OrderedDict[tuple[str, str, str], bool] = OrderedDict()

    def offer(self, tenant: str, name: str, member_id: str) -> None:
        """Remembers the id offered to a new member. If the id is evicted, the member asks again."""
        self._offers[tenant, name, member_id] = True
        if len(self._offers) > _OFFERS_MAX:
            self._offers.popitem(last=False)

    def take_offer(self, tenant: str, name: str, member_id: str) -> bool:
        """Consumes an offered member id. Returns False if it was not offered, or is used up."""
        return self._offers.pop((tenant, name, member_id), False)

    async def wait_for_lease(self, tenant: str, name: str) -> None:
        """Waits until this gateway has its lease, if it is about to coordinate the group."""
        peers, deadline_s = self._peers, time.monotonic() + _LEASE_WAIT_S
        while peers.awaits_lease() and peers.is_mine(tenant, name):
            if time.monotonic() > deadline_s:
                return
            await asyncio.sleep(_TICK_S)

    def coordinates(self, tenant: str, name: str) -> bool:
        return self._peers.is_mine(tenant, name) and self._peers.has_lease()

    def adopt(self, tenant: str, name: str, group: Group) -> None:
        """Takes over a group that was loaded from the cluster, unless a group of the same name here
        already has any of its topics. Raises KafkaError."""
        known = self._groups.get((tenant, name), ())
        is_known = any(not it.topics or not it.topics.isdisjoint(group.topics) for it in known)
        if group.members and not is_known and self.coordinates(tenant, name):
            self._keep(tenant, name, group, size := group.size_bytes()).resize(size)

    def find(self, tenant: str, name: str, scope: Scope) -> list[Group]:
        """Returns the groups named `name` whose topics are all in `scope`, non-empty ones first.

        Raises KafkaError if they are not coordinated here.
        """
        if not self._peers.is_mine(tenant, name):
            raise KafkaError(ErrorCode.not_coordinator)
        if not self._peers.has_lease():
            raise KafkaError(ErrorCode.coordinator_not_available)
        usable = (it for it in self._groups.get((tenant, name), ()) if covers(scope, it.topics))
        return sorted(usable, key=lambda it: not it.members)

    def place(self, tenant: str, request: Request, scope: Scope) -> tuple[Group, Member | None]:
        """Returns the group that a JoinGroup request should join. Raises KafkaError.

        The second result is the member if it is moving from a closing group, and otherwise None.

        A member can join an existing group only if no other group has any of its topics, and all
        members of that group may read them. Otherwise the affected groups are closed, so that their
        members join again.
        """
        topics = subscribed(request.protocol_type, (it.metadata for it in request.protocols))
        usable, now_s = self.find(tenant, request.group_id, scope), time.monotonic()
        known = self._groups.get((tenant, request.group_id), {})
        own = next((it for it in usable if it.has(request)), None)
        sharing = [it for it in known if not it.is_closing and not it.topics.isdisjoint(topics)]
        if not covers(scope, topics) or any(it not in usable for it in sharing):
            if own is not None and own.is_closing:
                own.release(request, now_s)
            message = "the key may not read all topics of the members that it would work with"
            raise KafkaError(ErrorCode.group_authorization_failed, message)
        if own is None and request.member_id:
            return usable[0] if usable else Group(), None  # The group refuses the unknown member.
        affected = list(dict.fromkeys([own, *sharing] if own and not own.is_closing else sharing))
        if len(affected) > 1 or not all(it.admits(topics, request) for it in affected):
            for group in affected:
                group.close(now_s)
        closing = [it for it in known if it.is_closing]
        candidates = (it for it in (*affected, *usable) if it.admits(topics, request))
        group = next((it for it in candidates if not it.is_closing), Group())
        for other in closing:
            if other is own or not other.topics.isdisjoint(topics):
                group.succeed(other)
        return group, own.release(request, now_s) if own and own.is_closing else None

    @contextmanager
    def change(self, tenant: str, name: str, group: Group, added_bytes: int = 0) -> Iterator[None]:
        """Registers `group`, and accounts for its memory while it grows by up to `added_bytes`."""
        if group in self._groups.get((tenant, name), ()) and not added_bytes:
            yield
            return
        reservation = self._keep(tenant, name, group, added_bytes)
        try:
            yield
        finally:
            reservation.resize(group.size_bytes())

    def groups_of(self, tenant: str) -> dict[str, list[Group]]:
        found = ((key[1], groups) for key, groups in self._groups.items() if key[0] == tenant)
        active = {name: [it for it in groups if it.members] for name, groups in found}
        return {name: groups for name, groups in active.items() if groups}

    def _keep(self, tenant: str, name: str, group: Group, added_bytes: int) -> Reservation:
        if not self._budget.has_room(tenant, added_bytes + 2 * MEMBER_BYTES):
            message = "the tenant's groups have used their share of the gateway's memory"
            raise KafkaError(ErrorCode.group_max_size_reached, message)
        if self._ticking is None or self._ticking.done():
            self._ticking = asyncio.create_task(self._tick())
        groups = self._groups.setdefault((tenant, name), {})
        return groups.setdefault(group, Reservation(self._budget, tenant))

    async def _tick(self) -> None:
        instances: set[str] = set()
        while self._groups:
            await asyncio.sleep(_TICK_S)
            now_s, has_lease = time.monotonic(), self._peers.has_lease()
            previous, instances = instances, self._peers.instances()
            kept = [(key, *it) for key, groups in self._groups.items() for it in groups.items()]
            for key, group, reservation in kept:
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
                    del self._groups[key][group]
                    if not self._groups[key]:
                        del self._groups[key]
                elif len(group.members) != count:
                    reservation.resize(group.size_bytes())
