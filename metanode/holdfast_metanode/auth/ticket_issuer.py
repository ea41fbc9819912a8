"""Issues tickets (signed capability tokens). Any member can, because the key is replicated."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.policies import TIMES
from holdfast_kvstore.security.tickets import Rights, Ticket, TicketKind, mint
from holdfast_metanode.clock import Clock
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns

_BACKDATED_S = 5  # a data node's clock may lag a little
_SIGNED_KEPT = 256
"""The size of the signature cache. It helps because tickets issued in one second are identical."""
ACCESS_KEY_TICKET_LIFE_S = 60
"""Bounds the time for which a revoked access key can reach a data node that is cut off."""
NEWEST_SIGNS_AFTER_S = TIMES.credential_skew_s + 30
"""The delay before a new key signs tickets. Data nodes need a few seconds to learn the key, and
reject its tickets until then. The delay also allows for this member's clock being ahead of the
leader's."""


class TicketIssuer:
    """Issues tickets that last `life_s` seconds. Their expiry times must be right, so
    `check_time` must raise while the clock is unreliable. A ticket can be revoked if it has a
    `holder`, as in `state.revocations`."""

    def __init__(
        self, clock: Clock, life_s: int, check_time: Callable[[], None] = lambda: None
    ) -> None:
        self._check_time = check_time
        self._clock = clock
        self._life_s = life_s
        self._keys: dict[bytes, Ed25519PrivateKey] = {}
        self._signed = lru_cache(_SIGNED_KEPT)(self._sign)

    @property
    def key_pause_s(self) -> int:
        """The minimum time between rotations of the signing key. A rotation drops the oldest key,
        so all tickets that it signed must have expired by then."""
        return NEWEST_SIGNS_AFTER_S + self._life_s

    def for_tenant(
        self,
        cluster: records.ClusterRecord,
        tenant_number: int,
        key: ns.AccessKeyInfo | None = None,
        *,
        may_map: bool = False,
        holder: int = 0,
    ) -> meta.Ticket:
        """Returns a ticket that opens connections to data nodes as the tenant.

        Its rights decide only whether the connection may map a node's memory for reading. A mapping
        exposes all of the tenant's blocks, so an access key gets that right only with `may_map`.
        """
        rights = Rights.ALL if key is None or may_map else Rights.NONE
        return self._mint(
            cluster, TicketKind.TENANT, key, rights, tenant=tenant_number, node=holder
        )

    def for_space(
        self,
        cluster: records.ClusterRecord,
        spec: SpaceSpec,
        key: ns.AccessKeyInfo | None = None,
        rights: Rights = Rights.ALL,
        *,
        needs_write_keys: bool = False,
        until_ms: int | None = None,
        holder: int = 0,
    ) -> meta.Ticket:
        """Returns a ticket for one space, which states the size of the chunks that nodes store. It
        expires by the Unix time `until_ms`, even if that is in the past."""
        return self._mint(
            cluster,
            TicketKind.SPACE,
            key,
            rights,
            tenant=spec.tenant_number,
            space=spec.number,
            block_bytes=spec.chunk_bytes,
            ttl_s=spec.ttl_s,
            priority=spec.priority,
            copies=spec.redundancy.owners,
            durable=spec.is_durable,
            needs_write_keys=needs_write_keys,
            until_ms=until_ms,
            node=holder,
        )

    def for_node(self, cluster: records.ClusterRecord, node_id: int) -> meta.Ticket:
        """Returns a ticket with which a data node reads from its peers."""
        return self._mint(cluster, TicketKind.NODE, None, Rights.ALL, node=node_id)

    def _mint(
        self,
        cluster: records.ClusterRecord,
        kind: TicketKind,
        access_key: ns.AccessKeyInfo | None,
        rights: Rights,
        *,
        durable: bool = False,
        needs_write_keys: bool = False,
        until_ms: int | None = None,
        **numbers: int,
    ) -> meta.Ticket:
        self._check_time()
        now_ms = self._clock.unix_ms()
        now_s = now_ms // 1000
        life_s = self._life_s
        if access_key is not None:
            life_s = min(life_s, ACCESS_KEY_TICKET_LIFE_S)
            if access_key.expires_at_ms:
                life_s = max(1, min(life_s, -(-access_key.expires_at_ms // 1000) - now_s))
        if until_ms is not None and until_ms // 1000 < now_s + life_s:
            now_s = min(now_s, until_ms // 1000)
            life_s = until_ms // 1000 - now_s
        ticket = Ticket(
            kind=kind,
            cluster_id=cluster.cluster_id,
            issued_at_s=now_s - _BACKDATED_S,
            expires_at_s=now_s + life_s,
            rights=rights,
            durable=durable,
            needs_write_keys=needs_write_keys,
            **numbers,
        )
        signed = self._signed(_signing_key(cluster, now_ms), ticket)
        return meta.Ticket(bytes=signed, lifetime_ms=life_s * 1000)

    def _sign(self, signing_key: bytes, ticket: Ticket) -> bytes:
        key = self._keys.get(signing_key)
        if key is None:
            key = Ed25519PrivateKey.from_private_bytes(signing_key)
            self._keys = {signing_key: key}
        return mint(key, ticket)


def _signing_key(cluster: records.ClusterRecord, now_ms: int) -> bytes:
    """Returns the newest signing key, or the previous one while data nodes may not know it yet."""
    signs_at_ms = cluster.signing_key_since_ms + 1000 * NEWEST_SIGNS_AFTER_S
    is_too_new = len(cluster.signing_keys) > 1 and now_ms < signs_at_ms
    return cluster.signing_keys[1 if is_too_new else 0]
