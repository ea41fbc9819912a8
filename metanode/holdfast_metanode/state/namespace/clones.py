"""Finds out when a clone was last used, whether it has unmerged work, and whether it may expire."""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.objects.units import CACHES, IGNORE_FILE
from holdfast_metanode.state.namespace import bases, catalog
from holdfast_metanode.state.namespace.change_log import changed_at_ms
from holdfast_metanode.state.namespace.diff import Diff
from holdfast_metanode.state.namespace.layers import tree_of
from holdfast_metanode.state.namespace.rows import LOCK_SESSION, rows_prefix
from holdfast_metanode.state.namespace.selection import Selection
from holdfast_metanode.state.namespace.uploads import Uploads
from holdfast_metanode.state.recovery import is_recovering
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns

_COMPARED_ROWS_MAX = 2000
_WORK_OF_RECORDS = 10
_SESSIONS_MAX = 256
_AFTER_RESTORE_MS = 86_400_000


def describe_clone(reader: Reader, volume: ns.VolumeRecord) -> int:
    """Sets a clone's last use and `has_unmerged_work` in a response. Returns the work done."""
    if not volume.origin or volume.is_away:
        return 0
    times = [volume.created_at_ms, volume.mounted_at_ms, changed_at_ms(reader, volume)]
    origin = catalog.volume_of_id(reader, volume.origin_id)
    if origin is not None and volume.base.origin_position:
        times.append(changed_at_ms(reader, origin, volume.base.origin_position))
    volume.last_used_at_ms = max(times)
    volume.has_unmerged_work, work = find_unmerged_work(reader, volume)
    return work


def find_unmerged_work(reader: Reader, clone: ns.VolumeRecord) -> tuple[bool, int]:
    """Returns whether a clone may have work that its origin lacks, and the rows that were read."""
    if not (base := certain_base(reader, clone)):
        return True, _WORK_OF_RECORDS
    state = clone.position + clone.hidden_changes
    if clone.HasField("merged_state") and (clone.merged_state, clone.base_layer) == (state, base):
        return False, _WORK_OF_RECORDS
    # Only a client reads the ignore file, which may declare a cache to be work.
    has_patterns = tree_of(reader, clone.layer, clone).exact(IGNORE_FILE.encode()) is not None
    selection = Selection([b""]).without_caches(() if has_patterns else CACHES)
    diff = Diff(reader, clone, (base, clone.layer), selection, finds_renames=False)
    differs = any(found or diff.work > _COMPARED_ROWS_MAX for _, found in diff.walk())
    return differs, _WORK_OF_RECORDS + diff.work


def certain_base(reader: Reader, clone: ns.VolumeRecord) -> int:
    """Returns a clone's base, or 0 if it could have unmerged work although it equals its base."""
    origin = catalog.volume_of_id(reader, clone.origin_id)
    if origin is None or origin.is_away or clone.delegations:
        return 0
    return 0 if any(Uploads(reader, clone).scan(b"")) else bases.base_of(reader, clone, clone).layer


def is_due(reader: Reader, clone: ns.VolumeRecord, now_ms: int) -> bool:
    """Returns whether a clone has expired and is not in use. Its work and clones do not count."""
    if not 0 < clone.expiry.at_ms <= now_ms or clone.home or clone.HasField("merge"):
        return False
    origin = catalog.volume_of_id(reader, clone.origin_id)
    is_being_merged = origin is not None and origin.merge.source_id == clone.id
    return not (is_being_merged or is_recovering(reader) or _is_mounted(reader, clone, now_ms))


def _is_mounted(reader: Reader, clone: ns.VolumeRecord, now_ms: int) -> bool:
    """Each mount of a clone keeps a lock session, even while it is idle."""
    rows = list(islice(reader.scan(rows_prefix(clone.private_rows) + LOCK_SESSION), _SESSIONS_MAX))
    ends_ms = (ns.LockSession.FromString(value).expires_at_ms for _, value in rows)
    return len(rows) == _SESSIONS_MAX or max(ends_ms, default=0) > now_ms


def postpone_expiry(volume: ns.VolumeRecord, now_ms: int) -> None:
    """Weakens an expiry after a restore, since its owner may have removed it after the backup."""
    if volume.expiry.at_ms:
        volume.expiry.at_ms = max(volume.expiry.at_ms, now_ms + _AFTER_RESTORE_MS)
        volume.expiry.includes_unmerged = False
