"""Builds what watchers are sent after a change: a delta if they accept one, or the whole state.

Each message is built once for all watchers that know the same version.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import TypeVar

from holdfast_kvstore.cluster.map_codec import diff_maps
from holdfast_kvstore.cluster.spaces import DURABLE, SpaceSpec
from holdfast_kvstore.security.tickets import key_id
from holdfast_metanode.state import tables
from holdfast_metanode.state.hot_records import DecodedRows
from holdfast_metanode.state.recovery import awaits_operator, recovery_of
from holdfast_metanode.state.revocations import revoked_holders
from holdfast_metanode.state.view import StateView, served_space, tenant_qos
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta

_VERSIONS_KEPT = 32
"""The versions kept for deltas. A watcher that is further behind gets the whole state."""
_Value = TypeVar("_Value")


class MapUpdates:
    """Builds the replies that carry the cluster map to clients."""

    def __init__(self) -> None:
        self._maps: dict[int, bytes] = {}
        self._replies: dict[int, meta.MapReply] = {}
        """Cached replies for the newest map, by the watcher's epoch. Key 0 holds the whole map."""

    def reply(self, view: StateView, known_epoch: int, *, as_delta: bool) -> meta.MapReply:
        """Returns the map of `view`, or only its epoch if the watcher is up to date."""
        epoch = view.epoch()
        if epoch not in self._maps:
            _keep(self._maps, epoch, view.map_bytes())
            self._replies.clear()
        if epoch <= known_epoch:
            return meta.MapReply(epoch=epoch)
        base = known_epoch if as_delta and known_epoch in self._maps else 0
        if base not in self._replies:
            newest = self._maps[epoch]
            delta = diff_maps(self._maps[base], newest) if base else b""
            self._replies[base] = meta.MapReply(
                epoch=epoch, map=b"" if delta else newest, map_delta=delta
            )
        return self._replies[base]


@dataclass(frozen=True, slots=True)
class _Snapshot:
    epoch: int
    map: bytes
    spaces: Iterable[int] = ()
    """The numbers of the spaces that were written or deleted since the previous snapshot."""
    tenants: Iterable[int] = ()
    revoked: frozenset[int] = frozenset()


class NodeUpdates:
    """Builds the replies that carry the map, the spaces and the tenants to data nodes."""

    def __init__(self) -> None:
        self._spaces = DecodedRows(tables.SPACES, _served_space)
        self._tenants = DecodedRows(tables.TENANTS, _served_tenant)
        self._snapshots: dict[int, _Snapshot] = {}
        self._replies: dict[int, meta.NodeView] = {}
        """Cached replies for the newest view, by the watcher's version. Key 0 holds all of it."""

    def reply(self, view: StateView, known_version: int, *, as_delta: bool) -> meta.NodeView:
        """Returns the data nodes' view, or only its version if the watcher is up to date."""
        version = view.counters().view_version
        if version not in self._snapshots:
            _keep(self._snapshots, version, self._snapshot(view))
            self._replies.clear()
        if version <= known_version:
            return meta.NodeView(version=version)
        base = known_version if as_delta and known_version in self._snapshots else 0
        if base not in self._replies:
            self._replies[base] = self._build(view, base, version)
        return self._replies[base]

    def _snapshot(self, view: StateView) -> _Snapshot:
        epoch, last = view.epoch(), self._snapshots.get(max(self._snapshots, default=0))
        data = last.map if last and epoch == last.epoch else view.map_bytes()
        spaces, tenants = list(self._spaces.refresh(view)), list(self._tenants.refresh(view))
        return _Snapshot(epoch, data, spaces, tenants, revoked_holders(view.reader))

    def _build(self, view: StateView, base: int, version: int) -> meta.NodeView:
        old = self._snapshots[base] if base else _Snapshot(0, b"")
        new = self._snapshots[version]
        delta = diff_maps(old.map, new.map) if base and new.epoch != old.epoch else b""
        since = [snapshot for number, snapshot in self._snapshots.items() if number > base]
        spaces, spaces_deleted = _changes(self._spaces.values, base, (it.spaces for it in since))
        tenants, tenants_deleted = _changes(
            self._tenants.values, base, (it.tenants for it in since)
        )
        recovery = recovery_of(view.reader)
        return meta.NodeView(
            version=version,
            base_version=base,
            epoch=new.epoch,
            map=b"" if delta or new.epoch == old.epoch else new.map,
            map_delta=delta,
            spaces=spaces,
            spaces_deleted=spaces_deleted,
            tenants=tenants,
            tenants_deleted=tenants_deleted,
            revoked=new.revoked - old.revoked,
            revoked_no_more=old.revoked - new.revoked,
            ticket_keys=[
                meta.TicketKey(key_id=key_id(key), public_key=key) for key in view.map().ticket_keys
            ],
            space_last=view.counters().space_last,
            generation=recovery.generation,
            is_recovering=recovery.is_recovering,
            are_keys_off=awaits_operator(recovery),
        )


def _keep(history: dict[int, _Value], version: int, value: _Value) -> None:
    history[version] = value
    if len(history) > _VERSIONS_KEPT:
        del history[next(iter(history))]


def _changes(
    values: Mapping[int, _Value], base: int, written: Iterable[Iterable[int]]
) -> tuple[list[_Value], list[int]]:
    """Returns the values that are new or changed since `base`, and the numbers that are gone."""
    numbers = sorted(set().union(*written) if base else values)
    return [values[it] for it in numbers if it in values], [
        it for it in numbers if it not in values
    ]


def _served_tenant(data: bytes) -> meta.TenantInfo:
    tenant = records.TenantRecord.FromString(data)
    return meta.TenantInfo(
        name=tenant.name,
        number=tenant.number,
        limit_bytes=tenant.limit_bytes,
        qos=tenant_qos(tenant),
        state=tenant.state,
    )


def _served_space(data: bytes) -> meta.SpaceInfo:
    record = records.SpaceRecord.FromString(data)
    info = served_space(SpaceSpec.decode(record.spec))
    info.holds_slices = record.hidden and info.storage_class == DURABLE
    return info
