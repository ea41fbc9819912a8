"""The running Kafka gateways, and which of them coordinates a group."""

from __future__ import annotations

import hashlib
import math
import time
import zlib
from collections.abc import Callable
from dataclasses import dataclass, field

from holdfast import GatewayClient
from holdfast_gateways.runtime.announcer import INTERVAL_S, Announcer
from holdfast_kvstore.settings.addresses import split_address
from holdfast_proto import gateway_pb2 as pb

CLUSTER_ID = "holdfast"
_INTRODUCTION_S = 2 * INTERVAL_S
"""How long a new gateway waits for the other gateways to learn of it."""


@dataclass(frozen=True, slots=True)
class _View:
    gateways: dict[str, str] = field(default_factory=dict)
    valid_from_s: float = math.inf
    valid_until_s: float = -math.inf


def node_of(address: str) -> dict[str, int | str]:
    """Returns the fields with which the protocol names a broker."""
    host, port = split_address(address)
    node_id = zlib.crc32(address.encode()) >> 1
    return {"node_id": node_id, "broker_id": node_id, "host": host, "port": port}


class Peers(Announcer):
    """Announces this gateway, and picks coordinators by rendezvous hashing. Thread-safe.

    A group never has two coordinators. A gateway coordinates only while its gateway lease is valid,
    and the lease ends before the cluster removes the gateway from its list. A new gateway first
    waits for the length of one lease. By then, every other gateway has seen it or has stopped
    coordinating.
    """

    def __init__(self, monotonic_s: Callable[[], float] = time.monotonic) -> None:
        super().__init__("kafka", is_required=True)
        self._monotonic_s = monotonic_s
        self._view = _View()
        self._introduced_s = math.inf

    def begin(self, client: GatewayClient, address: str, tls: bool) -> None:
        """Announces the gateway for the first time. Raises if the cluster refuses its token."""
        self._view = _View({self._me.instance: address})
        super().begin(client, address, tls)
        is_alone = self.addresses() == [address]
        self._introduced_s = self._monotonic_s() + (0 if is_alone else _INTRODUCTION_S)

    def announce(self) -> pb.GatewayList:
        sent_s, view = self._monotonic_s(), self._view
        reply = super().announce()
        now_s, lease_s = self._monotonic_s(), reply.lease_ms / 1000
        gateways = {it.instance: it.address for it in reply.gateways}
        valid_from_s = view.valid_from_s if now_s < view.valid_until_s else now_s + lease_s
        if not reply.is_complete:
            gateways |= view.gateways
        elif len(gateways) == 1:
            valid_from_s = now_s
        self._view = _View(gateways, valid_from_s, sent_s + lease_s)
        return reply

    def is_introduced(self) -> bool:
        """Whether the other gateways have had time to list this one. Until then it must not serve.

        librdkafka drops a broker that another broker's metadata omits. A consumer does not repeat
        a metadata request that was in flight to the dropped broker, and so never joins its group.
        """
        return self._monotonic_s() >= self._introduced_s

    @property
    def address(self) -> str:
        return self._me.address

    def addresses(self) -> list[str]:
        return sorted(set(self._view.gateways.values()))

    def instances(self) -> set[str]:
        """Returns the instance ids of all gateways, which determine the choice of coordinators."""
        return set(self._view.gateways)

    def coordinator_of(self, tenant: str, group: str) -> str:
        """Returns the address of the gateway that coordinates a group, or soon will."""
        view = self._view
        return view.gateways[_winner(view, tenant, group)]

    def is_mine(self, tenant: str, group: str) -> bool:
        """Whether this gateway is chosen for a group. It may act only while `has_lease`."""
        return _winner(self._view, tenant, group) == self._me.instance

    def has_lease(self) -> bool:
        """Whether this gateway's lease is valid, so that no other one coordinates its groups."""
        view = self._view
        is_valid = view.valid_from_s <= self._monotonic_s() < view.valid_until_s
        return is_valid and not self.is_stopping

    def awaits_lease(self) -> bool:
        return not self.has_lease() and not self.is_stopping


def _winner(view: _View, tenant: str, group: str) -> str:
    def weight(instance: str) -> bytes:
        return hashlib.blake2s(f"{instance} {tenant} {group}".encode()).digest()

    return max(view.gateways, key=weight)
