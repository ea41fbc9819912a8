"""Finds weak volumes, topics and cache spaces: they tolerate fewer failures than new ones."""

from __future__ import annotations

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_metanode.commands.volumes.pools import default_redundancy
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.slice_copies import queued_owners, unfinished_change
from holdfast_metanode.state.namespace.slice_users import owners_of
from holdfast_metanode.state.topology.cache_redundancy import cache_redundancy
from holdfast_metanode.state.view import StateView
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.reencoding_pb2 import ReencodingRecord, WeakData

_LISTED_MAX = 50


def find_weak_data(view: StateView) -> WeakData:
    """Lists what is weak or being re-encoded, except replicas of other sites."""
    found = WeakData(allowed=default_redundancy(view.map()))
    _add_volumes_and_topics(view, found)
    _add_caches(view, found)
    return found


def _add_caches(view: StateView, found: WeakData) -> None:
    allowed = cache_redundancy(view.map())
    found.allowed_for_caches = str(allowed)
    specs = (SpaceSpec.decode(record.spec) for record in view.spaces() if not record.hidden)
    for spec in specs:
        # A mirror may be what its engines need, who would then only create the same space again.
        is_mirror = spec.redundancy.copies > 1
        if spec.is_durable or is_mirror or spec.redundancy.failures >= allowed.failures:
            continue
        if len(found.caches) < _LISTED_MAX:
            redundancy = str(spec.redundancy)
            found.caches.add(
                tenant=spec.tenant, kind="space", name=spec.name, redundancy=redundancy
            )
        else:
            found.unlisted_caches += 1


def _add_volumes_and_topics(view: StateView, found: WeakData) -> None:
    reader = view.reader
    failures = Redundancy.parse(found.allowed).failures
    weak = {
        (tables.u32_of(key), key[5:].decode())
        for key, value in reader.scan(tables.POOLS)
        if records.PoolRecord.FromString(value).volumes
        and Redundancy.parse(key[5:].decode()).failures < failures
    }
    for number in sorted({number for number, _ in (*weak, *queued_owners(reader))}):
        for owner in owners_of(reader, number):
            is_volume = isinstance(owner, ns.VolumeRecord)
            change = unfinished_change(reader, owner) or ReencodingRecord()
            is_weak = (number, owner.redundancy) in weak and not getattr(owner, "is_away", False)
            if not (is_weak or change.source):
                continue
            if len(found.items) >= _LISTED_MAX * (2 if change.problem else 1):
                found.unlisted += 1
                continue
            found.items.add(
                tenant=view.tenant_of_number(number).name,
                kind="volume" if is_volume else "topic",
                name=owner.name,
                redundancy=owner.redundancy,
                is_changing=bool(change.source),
                problem=change.problem,
            )
