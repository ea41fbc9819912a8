"""Grants and releases the read leases of other sites."""

from __future__ import annotations

from holdfast_metanode.state.change import Change
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.state.namespace.change_log import changed_at_ms
from holdfast_metanode.state.sites import records
from holdfast_metanode.state.sites.gate import recall_leases
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_QUIET_MS = 2_000
"""The pause after a change or recall in which no read lease is granted, so writers can proceed."""
_LEASES_MAX = 64
"""The most read leases on one volume. A stopped gateway's leases stay until they are recalled."""


def held_lease(reader: Reader, volume_id: int, site: str, holder: bytes) -> int:
    """Returns the serial number of a holder's lease on a volume, or 0."""
    leases = records.read_leases(reader, volume_id)
    return next((each.serial for each in leases if (each.site, each.holder) == (site, holder)), 0)


def may_grant(
    reader: Reader, volume: ns.VolumeRecord, shared: pb.SharedVolume, now_ms: int
) -> bool:
    """Returns whether a new read lease may be granted without blocking a known change."""
    if volume.is_away or volume.audit == "all" or shared.sharing.moving_to:
        return False
    if now_ms < max(shared.recalled_at_ms, changed_at_ms(reader, volume)) + _QUIET_MS:
        return False
    if abs(now_ms - volume.revised_at_ms) < _QUIET_MS and rules_in(reader).has_site_identities:
        return False
    return not any(lease.is_recalled for lease in records.read_leases(reader, volume.id))


def grant_lease(change: Change, command: pb.SiteCommand) -> pb.SiteReply:
    """Grants a read lease. The reply has its serial number, or 0 if none is possible now."""
    writer, holder = change.writer, command.grant_lease
    volume, shared = records.get_shared(writer, command.volume)
    serial = held_lease(writer, volume.id, command.site, holder)
    if serial or command.site not in {*shared.sharing.sites} - {*shared.sharing.uncached}:
        return pb.SiteReply(lease=serial)
    if len(list(records.read_leases(writer, volume.id))) >= _LEASES_MAX:
        recall_leases(writer, volume.id)
    if not may_grant(writer, volume, shared, change.now_ms):
        return pb.SiteReply()
    serial = records.count_lease_change(writer)
    lease = pb.ReadLease(volume=volume.id, site=command.site, holder=holder, serial=serial)
    writer.put(records.lease_key(lease), lease.SerializeToString())
    return pb.SiteReply(lease=serial)


def release_leases(change: Change, command: pb.SiteCommand) -> None:
    """Removes recalled read leases that a site gave up or, if no site is named, that expired."""
    serials = set(command.release_leases.serials)
    for lease in list(records.read_leases(change.reader)):
        if lease.is_recalled and lease.serial in serials and command.site in ("", lease.site):
            change.writer.delete(records.lease_key(lease))
            if (shared := records.find_shared(change.reader, lease.volume)) is not None:
                shared.recalled_at_ms = change.now_ms
                records.put_shared(change.writer, shared)
