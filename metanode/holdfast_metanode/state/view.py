"""Reads the store's rows as typed records."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_kvstore.cluster.map_codec import decode_map
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import NotFound, Unavailable
from holdfast_kvstore.qos import WEIGHT_DEFAULT
from holdfast_metanode.state import tables
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.state.row_journal import RowJournal
from holdfast_metanode.store.interface import Reader, Store, read_applied
from holdfast_metanode.upgrade.rules import Rules
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta

ARCHIVE_TENANT = 2**32 - 1
"""The tenant number of the audit archive's pools, which outlive tenants. It has no row or keys."""


class MapCache:
    """Caches the last decoded cluster map by its epoch, whose content never changes."""

    def __init__(self) -> None:
        self._newest: ClusterMap | None = None

    def find(self, epoch: int) -> ClusterMap | None:
        found = self._newest
        return found if found is not None and found.epoch == epoch else None

    def keep(self, value: ClusterMap) -> None:
        self._newest = value

    def clear(self) -> None:
        """Empties the cache. Call this when a transaction that made a map is undone."""
        self._newest = None


class StateView:
    """Typed reads of one transaction. A view must not outlive its transaction."""

    def __init__(self, source: Reader, cache: MapCache, journal: RowJournal | None = None) -> None:
        self.reader = source
        """The transaction itself, for the tables of `state.namespace`."""
        self.journal = journal
        self._cache = cache

    # ------------------------------------------------------------------------ cluster

    def applied(self) -> records.AppliedRecord:
        """Returns the last applied position in the Raft log, with index 0 in an empty store."""
        return read_applied(self.reader)

    def bootstrapped(self) -> bool:
        return self.reader.get(tables.CLUSTER) is not None

    def rules(self) -> Rules:
        return rules_in(self.reader)

    def cluster(self) -> records.ClusterRecord:
        """Returns the cluster's record. Raises Unavailable before the bootstrap."""
        data = self.reader.get(tables.CLUSTER)
        if data is None:
            raise Unavailable(
                "this member does not belong to a running cluster yet: start the other members, "
                "then try again"
            )
        return records.ClusterRecord.FromString(data)

    def counters(self) -> records.CountersRecord:
        """Returns the cluster's counters, which are all zero in an empty store."""
        return records.CountersRecord.FromString(self.reader.get(tables.COUNTERS) or b"")

    def epoch(self) -> int:
        """Returns the epoch of the cluster map, or 0 before the cluster was bootstrapped."""
        return int.from_bytes(self.reader.get(tables.EPOCH) or b"", "big")

    def map_bytes(self) -> bytes:
        """Returns the cluster map, encoded by `map_codec`. Raises Unavailable."""
        data = self.reader.get(tables.MAP)
        if data is None:
            self.cluster()
            raise AssertionError("a bootstrapped cluster has a map")
        return data

    def map(self) -> ClusterMap:
        """Returns the cluster map. Raises Unavailable before the cluster was bootstrapped."""
        found = self._cache.find(self.epoch())
        if found is None:
            self._cache.keep(found := decode_map(self.map_bytes()))
        return found

    # ------------------------------------------------------------------------ tenants, spaces

    def tenant_number(self, name: str) -> int | None:
        data = self.reader.get(tables.TENANT_NAMES + name.encode())
        return None if data is None else int.from_bytes(data, "big")

    def tenant(self, name: str) -> records.TenantRecord:
        """Returns a tenant by its name. Raises NotFound."""
        number = self.tenant_number(name)
        if number is None:
            raise NotFound(f"tenant {name!r} does not exist: create it first", tenant=name)
        return self.tenant_of_number(number)

    def tenant_of_number(self, number: int) -> records.TenantRecord:
        """Returns a tenant by its number. Raises NotFound."""
        if number == ARCHIVE_TENANT:
            return records.TenantRecord(name="holdfast/audit", number=number)
        data = self.reader.get(tables.u32_key(tables.TENANTS, number))
        if data is None:
            raise NotFound(f"tenant number {number} does not exist: it was deleted")
        return records.TenantRecord.FromString(data)

    def tenants(self) -> Iterator[records.TenantRecord]:
        """Yields all tenants in the order of their numbers."""
        for _, data in self.reader.scan(tables.TENANTS):
            yield records.TenantRecord.FromString(data)

    def find_space(self, tenant_number: int, name: str) -> records.SpaceRecord | None:
        number = self.reader.get(tables.space_name_key(tenant_number, name))
        if number is None:
            return None
        data = self.reader.get(tables.SPACES + number)
        assert data is not None, "a space's name points at its record"
        return records.SpaceRecord.FromString(data)

    def space(self, tenant: records.TenantRecord, name: str) -> records.SpaceRecord:
        """Returns a tenant's space by its name. Raises NotFound."""
        found = self.find_space(tenant.number, name)
        if found is None:
            raise NotFound(
                f"space {name!r} of tenant {tenant.name!r} does not exist: create it first",
                tenant=tenant.name,
                space=name,
            )
        return found

    def space_of_number(self, tenant: records.TenantRecord, number: int) -> records.SpaceRecord:
        """Returns a tenant's space. Raises the same NotFound for a deleted and a foreign one."""
        data = self.reader.get(tables.u32_key(tables.SPACES, number))
        found = None if data is None else records.SpaceRecord.FromString(data)
        if found is None or SpaceSpec.decode(found.spec).tenant_number != tenant.number:
            raise NotFound(
                f"tenant {tenant.name!r} has no space with the number {number}", tenant=tenant.name
            )
        return found

    def spaces(self, after: int = 0) -> Iterator[records.SpaceRecord]:
        """Yields all spaces whose numbers are higher than `after`, in the order of those."""
        for _, data in self.reader.scan(tables.SPACES, after.to_bytes(4, "big") + b"\0"):
            yield records.SpaceRecord.FromString(data)

    def spaces_of(self, tenant_number: int) -> Iterator[records.SpaceRecord]:
        """Yields a tenant's spaces in the order of their names."""
        for _, number in self.reader.scan(tables.u32_key(tables.SPACE_NAMES, tenant_number)):
            data = self.reader.get(tables.SPACES + number)
            assert data is not None, "a space's name points at its record"
            yield records.SpaceRecord.FromString(data)

    # ------------------------------------------------------------------------ moves, members

    def move(self, group: int) -> records.MoveRecord | None:
        """Returns the record of a group's move, or None if the group is not moving."""
        data = self.reader.get(tables.u32_key(tables.MOVES, group))
        return None if data is None else records.MoveRecord.FromString(data)

    def moves(self) -> Iterator[tuple[int, records.MoveRecord]]:
        for key, data in self.reader.scan(tables.MOVES):
            yield tables.u32_of(key), records.MoveRecord.FromString(data)

    def members(self) -> list[records.RegisterMember]:
        """Returns the members that have registered their address, in the order of their ids."""
        found = self.reader.scan(tables.MEMBERS)
        return [records.RegisterMember.FromString(data) for _, data in found]

    def former_members(self) -> frozenset[int]:
        found = self.reader.scan(tables.FORMER_MEMBERS)
        return frozenset(tables.u64_of(key) for key, _ in found)

    def is_former_member(self, member_id: int) -> bool:
        """Returns whether a member of this id was removed. An id is never reused."""
        return self.reader.get(tables.u64_key(tables.FORMER_MEMBERS, member_id)) is not None


class OpenView:
    """A context that gives typed reads of a store's last commit."""

    __slots__ = ("_cache", "_journal", "_reading")

    def __init__(self, store: Store, cache: MapCache, journal: RowJournal) -> None:
        self._reading = store.read()
        self._journal = journal
        self._cache = cache

    def __enter__(self) -> StateView:
        return StateView(self._reading.__enter__(), self._cache, self._journal)

    def __exit__(self, *details: Any) -> None:
        self._reading.__exit__(*details)


def space_info(record: records.SpaceRecord, spec: SpaceSpec | None = None) -> meta.SpaceInfo:
    """Returns a space as services send it. `spec` is the record's, if already decoded."""
    spec = spec or SpaceSpec.decode(record.spec)
    info = served_space(spec)
    info.tenant, info.name, info.fingerprint = spec.tenant, spec.name, spec.fingerprint
    info.generation, info.created_at_ms = spec.generation, record.created_at_ms
    return info


def served_space(spec: SpaceSpec) -> meta.SpaceInfo:
    """Returns what data nodes need of a space. Names and fingerprints are omitted to save room."""
    return meta.SpaceInfo(
        tenant_number=spec.tenant_number,
        number=spec.number,
        block_bytes=spec.block_bytes,
        redundancy=str(spec.redundancy),
        ttl_s=spec.ttl_s,
        priority=spec.priority,
        storage_class=spec.storage_class,
        write_quorum=spec.write_quorum,
    )


def tenant_info(record: records.TenantRecord) -> meta.TenantInfo:
    """Returns a tenant as services send it."""
    return meta.TenantInfo(
        name=record.name,
        number=record.number,
        limit_bytes=record.limit_bytes,
        spaces=record.spaces,
        created_at_ms=record.created_at_ms,
        keys=len(record.keys),
        qos=tenant_qos(record),
        state=record.state,
    )


def tenant_qos(record: records.TenantRecord) -> meta.TenantQos:
    """Returns a tenant's weight and limits, or the defaults if they were never set."""
    return record.qos if record.HasField("qos") else meta.TenantQos(weight=WEIGHT_DEFAULT)
