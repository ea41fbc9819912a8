"""Finds the objects and uploads that lifecycle rules have expired, reading outside of Raft.

An object's age counts from what S3 shows as its Last-Modified. The returned operations are
conditional, so an object that has changed meanwhile stays.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import islice

from holdfast_kvstore.errors import NotFound, PermissionDenied
from holdfast_kvstore.namespace.objects import ObjectTimes
from holdfast_kvstore.namespace.tree import Tree
from holdfast_metanode.state import tables
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.state.namespace.catalog import settings_of, volume_of_id
from holdfast_metanode.state.namespace.following import Follower
from holdfast_metanode.state.namespace.layers import stack_of
from holdfast_metanode.state.namespace.listing import list_page
from holdfast_metanode.state.namespace.rows import Rows
from holdfast_metanode.state.namespace.uploads import Uploads
from holdfast_metanode.state.namespace.versions import archived_versions
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns

_PAGE_MAX = 400
_UPLOADS_MAX = 64
_MATCHES_MAX = 40_000
"""The most pairs of an object and a rule that one step compares."""
Rules = Sequence[ns.LifecycleRule]


@dataclass(slots=True)
class _Position:
    cursor: bytes = b""
    upload: bytes = b""
    key: str = ""
    noncurrent: int = 0
    """The number of noncurrent versions of `key` that the scan has passed."""
    starts_at_ms: int = 0


class LifecycleScan:
    """Scans the volumes that have rules in turn, and pauses each one between its passes."""

    def __init__(self, pause_ms: int) -> None:
        self._pause_ms = pause_ms
        self._volume = 0
        self._positions: dict[int, _Position] = {}
        self._next_positions: dict[int, _Position] = {}

    def step(self, reader: Reader, now_ms: int) -> tuple[int, list[ns.WriteOperation]]:
        """Returns a tenant's number, and operations that are due in one of its volumes."""
        start = (self._volume + 1).to_bytes(8, "big")
        rows = list(islice(reader.scan(tables.LIFECYCLE_VOLUMES, start), _PAGE_MAX))
        if not rows:
            self._volume, self._positions, self._next_positions = 0, self._next_positions, {}
            rows = list(islice(reader.scan(tables.LIFECYCLE_VOLUMES), _PAGE_MAX))
        for key, _ in rows:
            self._volume = tables.u64_of(key)
            position = self._positions.get(self._volume) or _Position()
            self._next_positions[self._volume] = position
            if position.starts_at_ms <= now_ms and (volume := volume_of_id(reader, self._volume)):
                rules = [
                    rule for rule in settings_of(reader, volume).lifecycle if not rule.disabled
                ]
                due = _abandoned_uploads(reader, volume, rules, position, now_ms)
                due += _expired_objects(reader, volume, rules, position, now_ms)
                if not position.cursor and not position.upload:
                    position.starts_at_ms = now_ms + self._pause_ms
                return volume.tenant_number, due
        return 0, []


def _abandoned_uploads(
    reader: Reader, volume: ns.VolumeRecord, rules: Rules, position: _Position, now_ms: int
) -> list[ns.WriteOperation]:
    page = list(islice(Uploads(reader, volume).scan(position.upload), _UPLOADS_MAX))
    position.upload = page[-1].id.encode() if len(page) == _UPLOADS_MAX else b""
    kind = ns.WriteOperation.ABORT_UPLOAD
    return [
        ns.WriteOperation(kind=kind, volume=volume.id, path=upload.path, upload=upload.id)
        for upload in page
        if any(
            upload.path.startswith(rule.prefix)
            and 0 < rule.abort_uploads_after_ms <= now_ms - upload.created_at_ms
            for rule in rules
        )
    ]


def _expired_objects(
    reader: Reader, volume: ns.VolumeRecord, rules: Rules, position: _Position, now_ms: int
) -> list[ns.WriteOperation]:
    tree, page = Tree(Rows(reader, stack_of(reader, volume.layer)), volume), ns.OperationResult()
    if not position.cursor:
        position.key = ""
    query = ns.ReadOperation(kind=ns.ReadOperation.VERSIONS, cursor=position.cursor)
    list_page(tree, query, min(_PAGE_MAX, _MATCHES_MAX // max(1, len(rules))), page)
    position.cursor, due = page.cursor, []
    ObjectTimes(tree).set_times(page.entries)
    for entry in page.entries:
        if entry.path != position.key:
            position.key, position.noncurrent = entry.path, 0
        selecting = [rule for rule in rules if _selects(rule, entry)]
        if _is_expired(tree, entry, selecting, position.noncurrent, now_ms):
            due.append(_delete(reader, volume, entry))
        position.noncurrent += not entry.is_latest and not entry.inode.delete_marker
    return due


def _selects(rule: ns.LifecycleRule, entry: ns.NamedInode) -> bool:
    inode = entry.inode
    return (
        entry.path.startswith(rule.prefix)
        and all(inode.tags.get(name) == value for name, value in rule.tags.items())
        and (not rule.HasField("larger_than") or inode.size > rule.larger_than)
        and (not rule.HasField("smaller_than") or inode.size < rule.smaller_than)
    )


def _is_expired(tree: Tree, entry: ns.NamedInode, rules: Rules, newer: int, now_ms: int) -> bool:
    """Returns whether a version has expired. `newer` counts the newer noncurrent versions."""
    inode = entry.inode
    if not entry.is_latest:
        # A rollback restarts the age, because it gives the next newer version a new Last-Modified.
        age_ms = now_ms - max(inode.archived_at_ms, tree.volume.rolled_back_at_ms)
        return any(
            0 < rule.noncurrent_after_ms <= age_ms and newer >= rule.noncurrent_kept
            for rule in rules
        )
    is_old = _is_old(rules, inode.mtime_ns, now_ms)
    if not inode.delete_marker:
        return is_old and _is_old(rules, _modified_through_links_ns(tree, entry), now_ms)
    is_alone = len(list(islice(archived_versions(tree, entry.path.encode()), 2))) == 1
    return is_alone and (is_old or any(rule.expire_delete_markers for rule in rules))


def _is_old(rules: Rules, modified_ns: int, now_ms: int) -> bool:
    age_ms = now_ms - modified_ns // 1_000_000
    return any(0 < it.expire_after_ms <= age_ms or 0 < it.expire_at_ms <= now_ms for it in rules)


def _modified_through_links_ns(tree: Tree, entry: ns.NamedInode) -> int:
    """Returns the Last-Modified that a GET shows. For a symbolic link, the target counts too."""
    rights = Caller(tree.volume.tenant_number, None).rights_in(tree.volume.name)
    query, shown = ns.ReadOperation(path=entry.path, follow_links=True), ns.NamedInode()
    try:
        Follower(tree, rights).read(query, shown, with_content=False)
    except (NotFound, PermissionDenied):
        return entry.inode.mtime_ns
    return shown.inode.mtime_ns


def _delete(reader: Reader, volume: ns.VolumeRecord, entry: ns.NamedInode) -> ns.WriteOperation:
    inode = entry.inode
    operation = ns.WriteOperation(
        kind=ns.WriteOperation.DELETE,
        volume=volume.id,
        path=entry.path,
        as_object=True,
        if_ctime_ns=inode.ctime_ns,
        if_match=inode.etag,
    )
    if inode.archived_at_ms:
        operation.version, operation.if_noncurrent = inode.version, True
    elif rules_in(reader).tracks_moves:
        # A rollback or a move of the parent directory resets an object's age but keeps its ETag. So
        # check the time too.
        operation.if_mtime_s = inode.mtime_ns // 10**9
    return operation
