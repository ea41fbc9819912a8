"""The interfaces through which the daemon and its workers use the native node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

SpaceTerms = tuple[int, int, int, int, int, bool]
"""A space's tenant, stored bytes per block, ttl_s, priority, owner count, and whether it is
durable."""


class Scheduling(Protocol):
    """The native node's methods for sharing its capacity among tenants."""

    def set_tenant_qos(self, tenant: int, weight: int, bytes_per_s: int, ops_per_s: int) -> None:
        """Sets a tenant's weight, and this node's share of its limits; 0 means no limit."""

    def take_demand(self, tenant: int) -> Sequence[tuple[int, int, bool]]:
        """Returns a tenant's demand since the last call, first for bytes, then for operations.

        Each is (amount requested, deficit of the token bucket, whether the tenant was throttled).
        """

    def forget_tenant(self, tenant: int) -> None:
        """Drops the settings and counters of a deleted tenant."""


class Serving(Scheduling, Protocol):
    """The native node's methods through which a new view of the cluster is applied."""

    def set_ticket_keys(self, keys: Sequence[tuple[int, bytes]]) -> None:
        """Replaces the (key id, 32-byte public key) pairs that tickets are checked with."""

    def set_revocations(self, holders: Sequence[int], tenants: Sequence[int]) -> None:
        """Replaces the ticket holders and the tenants whose requests are refused."""

    def set_route(self, epoch: int, group_count: int, owned: bytes) -> None:
        """Sets the groups that this node owns, in the format of `Assignment.owned`."""

    def set_spaces_alive(self, spaces: Sequence[int]) -> None:
        """Drops the blocks on flash of all spaces but these. It is called once after a start."""

    def drop_space(self, space: int) -> None:
        """Drops every block of a space."""

    def set_tenant_limit(self, tenant: int, limit_bytes: int | None) -> None:
        """Limits the bytes that a tenant may store here. None removes the limit."""

    def retain_groups(self, group_count: int, keep: bytes, space_last: int) -> bool:
        """Runs one step of a pass that drops the blocks of groups outside `keep`. Spaces numbered
        above `space_last` are skipped. Returns True when the pass has ended."""


class BlockMover(Protocol):
    """The native node's methods for moving and dropping blocks. Each call does bounded work."""

    def retain_groups(self, group_count: int, keep: bytes, space_last: int) -> bool:
        """See `Serving.retain_groups`."""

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
        """Copies some blocks from a peer. Returns (next cursor or 0 at the end, blocks, bytes)."""


class Rebuilder(Protocol):
    """The native node's methods for rebuilding lost chunks. Each call does bounded work."""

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
        """Compares the cache blocks that the owners of some groups hold. Returns (next group or 0
        at the end, chunks missing here so far, chunks dropped, owners that did not respond, 0)."""

    def rebuild(
        self, ticket: bytes, bytes_max: int, deadline_ms: int
    ) -> tuple[int, int, int, int, int, int]:
        """Rebuilds some chunks. Returns (chunks still planned, chunks rebuilt, their bytes, bytes
        read, chunks that failed, chunks skipped for lack of room)."""
