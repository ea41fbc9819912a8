"""Makes a home that was down wait for its replicas, one of which may have been promoted."""

from __future__ import annotations

from holdfast_metanode.state import tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.sites import records
from holdfast_metanode.state.sites.gate import is_returning, plain_replicas
from holdfast_metanode.store.interface import Writer
from holdfast_proto import sites_pb2 as pb


def note_heartbeat(change: Change) -> None:
    """Records the time before each site command. After a long gap, it makes each volume whose home
    is here wait until its replicas confirm that they were not promoted."""
    writer = change.writer
    if is_returning(writer, change.now_ms) and (local := records.find_local_site(writer)):
        records.put_local_site(writer, local)
        for volume, shared in records.shared_volumes(writer):
            if volume.is_away:
                continue
            sites = [site for site in plain_replicas(shared) if may_have(change, shared, site)]
            shared.unconfirmed[:] = sorted({*shared.unconfirmed, *sites})
            shared.returned_version = local.version
            records.put_shared(writer, shared)
    writer.put(tables.SITE_HEARTBEAT, change.now_ms.to_bytes(8, "big"))


def skip_versions(writer: Writer, gap: int) -> None:
    """Advances this site's directory and lease versions after a restore. Gateways and peers would
    ignore versions that they have already seen."""
    if (local := records.find_local_site(writer)) is not None:
        local.version += gap
        local.lease_changes += gap
        records.put_local_site(writer, local)


def confirm(shared: pb.SharedVolume, site: str) -> None:
    """Notes that a replica was not promoted while the home was down."""
    if site in shared.unconfirmed:
        shared.unconfirmed.remove(site)


def may_have(change: Change, shared: pb.SharedVolume, site: str) -> bool:
    """Returns whether a site has accepted the volume. Otherwise it has no copy to promote."""
    return site in shared.seen or change.reader.get(records.export_key(shared.id, site)) is not None
