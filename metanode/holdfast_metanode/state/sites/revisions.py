"""Detects whether a shared volume has changed, for its replicas and the holders of read leases.

Every change that a reader can see shows in the volume's record: it advances the position of the
change log, or else the revision.
"""

from __future__ import annotations

import hashlib

from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.state.namespace import bases, catalog
from holdfast_metanode.state.namespace.change_log import changed_at_ms, count_changes, next_position
from holdfast_metanode.state.sites import records
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_metanode.upgrade.rules import Rules
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_NAMED_MAX = 3


def note_change(writer: Writer, volume: ns.VolumeRecord, now_ms: int, rules: Rules) -> None:
    """Counts a change that the change log lacks. The caller stores the volume's record."""
    if not volume.home or volume.is_away or not rules.has_site_identities:
        return
    volume.revision += 1
    volume.revised_at_ms = now_ms
    for site in records.get_shared(writer, volume.id)[1].sharing.replicas:
        export = records.export_of(writer, volume.id, site)
        if export.ByteSize() and not export.revised_at_ms:
            export.revised_at_ms = now_ms
            records.put_export(writer, volume.id, site, export)


def visible_part(volume: ns.VolumeRecord) -> ns.VolumeRecord:
    """Returns a volume's record without the fields that no reader at another site can see."""
    state = _replicated_part(volume)
    for field in ("position_dropped", "residency", "spaces"):
        state.ClearField(field)
    return state


def _replicated_part(volume: ns.VolumeRecord) -> ns.VolumeRecord:
    state = ns.VolumeRecord()
    state.CopyFrom(volume)
    state.layer = state.leases = state.delegations = state.hidden_changes = 0
    state.clones_made = state.mounted_at_ms = 0
    bases.forget_bases(state)
    state.ClearField("position_held")
    state.ClearField("merge")
    return state


def digest_of(reader: Reader, volume: ns.VolumeRecord) -> bytes:
    """Returns a digest of a volume's state that changes whenever a replica must be updated."""
    state = _replicated_part(volume)
    state.settings.CopyFrom(catalog.settings_of(reader, volume))
    digest = hashlib.blake2b(state.SerializeToString(deterministic=True), digest_size=16)
    for snapshot_id in catalog.snapshot_ids(reader, volume):
        digest.update(snapshot_id.to_bytes(8, "big"))
    # Before this rule, some changes did not raise the revision and were never replicated. Changing
    # the digest forces one more round, which copies them.
    if rules_in(reader).has_site_identities:
        digest.update(b"revisions")
    return digest.digest()


def behind_since_ms(reader: Reader, volume: ns.VolumeRecord, export: pb.Export) -> int:
    """Returns the time of the oldest change that a replica lacks, or 0 if none is known."""
    times = [export.revised_at_ms]
    if count_changes(volume, export.position, volume.position):
        first = next_position(volume, export.position)
        first_ms = changed_at_ms(reader, volume, first)
        times.append(first_ms or export.as_of_ms or export.round.as_of_ms)
    return min(filter(None, times), default=0)


def lagging_replicas(reader: Reader) -> list[tuple[int, ns.VolumeRecord, str]]:
    """Returns (behind since, volume, site) for each lagging replica, the oldest first."""
    found = []
    for volume, shared in records.shared_volumes(reader):
        for site in () if volume.is_away else shared.sharing.replicas:
            export = records.export_of(reader, volume.id, site)
            holds_layers = export.base_layer or export.round.point
            if holds_layers and (since_ms := behind_since_ms(reader, volume, export)):
                found.append((since_ms, volume, site))
    return sorted(found, key=lambda each: each[0])


def advice_on_room(reader: Reader, tenant_number: int) -> str:
    """Returns advice for a full tenant: which lagging replicas keep its deleted data stored."""
    names = [
        f"of volume {volume.name!r} at site {site!r}"
        for _, volume, site in lagging_replicas(reader)
        if volume.tenant_number == tenant_number
    ]
    if not names:
        return ""
    more = f" and {len(names) - _NAMED_MAX} more" if len(names) > _NAMED_MAX else ""
    return (
        ". Deleted data is kept for a replica that is behind, as is that "
        f"{', '.join(names[:_NAMED_MAX])}{more} (`holdfast volume sites`): restore the link, or "
        "give the replica up with `holdfast volume unshare VOLUME --site SITE --force`, after "
        "an operator has changed any policy that requires it"
    )
