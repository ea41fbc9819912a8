"""Remembers the gateways that should be running, so that one that has died is missed.

The leader keeps the roster, and followers copy it from the leader's reports. Its times are counts
of the leader's rounds, so time without a leader never counts against a gateway.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from holdfast_proto.gateway_pb2 import GatewayAnnouncement, KnownGateway

ROUND_S = 1.0
_SILENT_ROUNDS = 15
_LEFT_ROUNDS = 3600
"""For this long, a start where a gateway has stopped is a restart, and replaces no other."""
_GATEWAYS_MAX = 1024
_NAME_CHARACTERS_MAX = 300


class GatewayRoster:
    """The known gateways by address. Only the event loop uses it."""

    def __init__(self) -> None:
        self.known: dict[str, KnownGateway] = {}
        self.publish: Callable[[], Awaitable[object]] = partial(asyncio.sleep, 0)
        """Sends the roster to the followers, so that a retirement outlasts this leader."""

    def copy_from(self, gateways: Iterable[KnownGateway]) -> None:
        self.known = {it.address: it for it in gateways}

    def hear(self, announcement: GatewayAnnouncement, unix_ms: int) -> None:
        address, protocol = announcement.gateway.address, announcement.protocol
        if announcement.is_leaving:
            self.retire(address)
            return
        if address not in self.known:
            if len(self.known) >= _GATEWAYS_MAX or len(address + protocol) > _NAME_CHARACTERS_MAX:
                return
            self.known[address] = KnownGateway(address=address, is_new=True)
        found = self.known[address]
        found.protocol, found.silent_rounds, found.has_left = protocol, 0, False
        found.skew_ms = announcement.unix_ms and announcement.unix_ms - unix_ms

    def retire(self, address: str) -> bool:
        """Stops expecting a gateway. Returns whether it was known."""
        if (found := self.known.get(address)) is not None:
            found.has_left = True
        return found is not None

    def end_round(self) -> None:
        """Ages the roster, and lets each new gateway replace one that had died before it began."""
        for each in list(self.known.values()):
            each.rounds += 1
            each.silent_rounds += 1
            if each.has_left and each.silent_rounds > _LEFT_ROUNDS:
                del self.known[each.address]
        running = self.running()
        for dead in self.dead():
            if successor := next((it for it in running if _may_replace(it, dead)), None):
                successor.is_new = False
                del self.known[dead.address]

    def running(self) -> list[KnownGateway]:
        return [it for it in self._expected() if it.silent_rounds <= _SILENT_ROUNDS]

    def dead(self) -> list[KnownGateway]:
        return [it for it in self._expected() if it.silent_rounds > _SILENT_ROUNDS]

    def _expected(self) -> Iterable[KnownGateway]:
        return (it for it in self.known.values() if not it.has_left)


def _may_replace(gateway: KnownGateway, dead: KnownGateway) -> bool:
    is_later = gateway.rounds < dead.silent_rounds
    return is_later and gateway.is_new and gateway.protocol == dead.protocol
