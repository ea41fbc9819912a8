"""Propagates the changes of any command or background job to the other sites of a volume.

Commands need not know of sites: this module compares the volume records that they have written.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from holdfast_metanode.state.accounting.ledger import Ledger
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.sites import records
from holdfast_metanode.state.sites.gate import recall_leases, still_leased
from holdfast_metanode.state.sites.revisions import note_change, visible_part
from holdfast_proto import namespace_pb2 as ns

_EXEMPT = (
    # `SharingGate` checks each operation, so that one does not block its whole batch.
    "write_files",
    "recovery",  # A restored cluster must resume before it can hear from any site.
)


def is_propagated(change: Change, operation: str) -> bool:
    """Returns whether a command runs in `propagating`, which is the default for new kinds."""
    hot = change.hot
    return operation not in _EXEMPT and hot.is_site and hot.rules.has_site_identities


@contextmanager
def propagating(change: Change, ledger: Ledger) -> Iterator[None]:
    """Gives each shared volume that is visibly changed in this context a new revision.

    If another site has a read lease on one, this undoes all changes instead, recalls the leases,
    and raises `not_now`.
    """
    savepoint = ledger.savepoint()
    yield
    changed = list(_changed_volumes(ledger))
    if leased := [it for _, it in changed if any(records.read_leases(ledger, it.id))]:
        change.undo(savepoint)
        holders = [recall_leases(ledger, volume.id) for volume in leased]
        raise still_leased(leased[0], holders[0])
    for before, volume in changed:
        note_change(ledger, volume, change.now_ms, change.hot.rules)
        catalog.put_volume(ledger, volume)
        # Announce the deletion of a snapshot, because other sites serve snapshots without a lease.
        if volume.snapshots < before.snapshots:
            records.announce(ledger)


def _changed_volumes(ledger: Ledger) -> Iterator[tuple[ns.VolumeRecord, ns.VolumeRecord]]:
    """Yields the old and new record of each visibly changed volume whose home remains this site."""
    for volume_id, data in ledger.written_volumes.items():
        before = ns.VolumeRecord.FromString(data or b"")
        if before.home and not before.is_away:
            after = catalog.volume_of_id(ledger, volume_id)
            if after and after.home == before.home and visible_part(after) != visible_part(before):
                yield before, after
