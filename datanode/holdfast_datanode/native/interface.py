"""The interfaces through which the daemon and its workers use the native node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

SpaceTerms = tuple[int, int, int, int, int, bool]
"""Of a space: tenant, bytes that a node stores of a block, ttl_s, priority, owners of a block,
whether its blocks are durable."""


class Scheduling(Protocol):
    """How the node shares its capacity among tenants."""

    def set_tenant_qos(self, tenant: int, weight: int, bytes_per_s: int, ops_per_s: int) -> None:
        """Sets a tenant's weight, and this node's share of its limits; 0 means no limit."""

    def take_demand(self, tenant: int) -> Sequence[tuple[int, int, bool]]:
        """Returns (requested, debt, was throttled) since the last call: bytes, then operations."""

    def forget_tenant(self, tenant: int) -> None:
        """Drops the settings and counters of a deleted tenant."""


class Serving(Scheduling, Protocol):
    """What a new view of the cluster changes in the node that serves."""

    def set_ticket_keys(self, keys: Sequence[tuple[int, bytes]]) -> None:
        """Replaces the (key id, 32-byte public key) pairs that tickets are checked with."""

    def set_route(self, epoch: int, group_count: int, owned: bytes) -> None:
        """Installs which groups this node owns: a bitmap for each place, the first place first, bit
        g of byte g // 8."""

    def set_spaces_alive(self, spaces: Sequence[int]) -> None:
        """After a start: drops what flash holds of any other space."""

    def drop_space(self, space: int) -> None:
        """Drops every block of a space."""

    def set_tenant_limit(self, tenant: int, limit_bytes: int | None) -> None:
        """Bounds what a tenant may hold here; None: nothing but the arena."""

    def retain_groups(self, group_count: int, keep: bytes, space_last: int) -> bool:
        """Drops some blocks whose group's bit is not set, but of spaces with numbers above
        `space_last`; True at the end of a walk over all."""


class BlockMover(Protocol):
    """What background work does with blocks. Each call is bounded."""

    def retain_groups(self, group_count: int, keep: bytes, space_last: int) -> bool:
        """As `Serving.retain_groups`."""

    def sweep(self) -> int:
        """Drops some expired blocks; returns how many."""

    def pull(
        self,
        peer_address: str,
        peer_node: int,
        ticket: bytes,
        group_count: int,
        groups: bytes,
        cursor: int,
        bytes_max: int,
        deadline_ms: int,
        spaces: Mapping[int, SpaceTerms],
    ) -> tuple[int, int, int]:
        """Copies blocks of `groups` from a peer: (next cursor, 0 at the end; blocks; bytes)."""


class Rebuilder(Protocol):
    """How lost chunks are found and made anew. Each call is bounded."""

    def survey(
        self,
        nodes: Sequence[tuple[int, str, bool]],
        ticket: bytes,
        width: int,
        owners: memoryview,
        previous: memoryview,
        groups: bytes,
        first_group: int,
        spaces: Mapping[int, SpaceTerms],
        data_chunks: Mapping[int, int],
        leftover_after_ms: int,
        torn_after_ms: int,
        deadline_ms: int,
    ) -> tuple[int, int, int, int, int]:
        """Compares the cache blocks that owners of some groups hold: (next group, 0 at the end;
        chunks missing here so far; chunks dropped; owners not heard; 0)."""

    def rebuild(
        self, ticket: bytes, bytes_max: int, deadline_ms: int
    ) -> tuple[int, int, int, int, int, int]:
        """Makes chunks anew: (still planned; made; their bytes; bytes read for them; failed; left
        out for want of room)."""

    def catch_up(self, peer_address: str, peer_node: int, ticket: bytes, deadline_ms: int) -> int:
        """Drops what a peer was told to delete and this node was not; returns how many blocks."""
