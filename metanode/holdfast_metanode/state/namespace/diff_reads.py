"""Serves pages of a diff, and the files of a clone's base."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from holdfast_kvstore.errors import Expired, FailedPrecondition, InvalidArgument
from holdfast_kvstore.namespace.tree import Node
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.bases import base_of
from holdfast_metanode.state.namespace.comparison import changed_fields, content_digest
from holdfast_metanode.state.namespace.diff import Diff
from holdfast_metanode.state.namespace.layers import tree_of
from holdfast_metanode.state.namespace.selection import Selection
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns

_WORK_MAX = 5000
"""The rows after which a page ends even if it is not full."""
_PAGE_BYTES_MAX = 2 << 20


def clone_of(reader: Reader, state: ns.VolumeRecord) -> ns.VolumeRecord:
    """Returns the clone that `state` is, or is a snapshot of. Raises FailedPrecondition."""
    clone = catalog.get_volume(reader, state.tenant_number, state.name)
    if clone.base_layer:
        return clone
    if not clone.origin:
        raise FailedPrecondition(
            f"volume {clone.name!r} is not a clone: name a snapshot or clone to compare it with"
        )
    raise FailedPrecondition(
        f"it is not known where clone {clone.name!r} began, because it was made below feature "
        "level 10 or has moved to another site: compare it with its origin by naming both, and "
        "copy the files that you need"
    )


def origin_name(clone: ns.VolumeRecord) -> str:
    """Returns the name of a clone's origin.

    A key needs rights in the origin to see the clone's base. The base may still have files that
    were deleted from the clone before the key was issued.
    """
    return clone.origin.partition("@")[0]


def state_name(volume: ns.VolumeRecord, paths: Sequence[str] = ()) -> str:
    """Returns a token for a volume's current state and the selected `paths`, if any.

    It includes `hidden_changes`, because a compaction can alter bytes without a change log entry.
    """
    name = f"{volume.id:x}-{volume.position + volume.hidden_changes:x}"
    chosen = b"\0".join(Selection.of_paths(paths).prefixes)
    return f"{name}-{hashlib.blake2b(chosen, digest_size=4).hexdigest()}" if chosen else name


def merge_layer(target: ns.VolumeRecord, tree: ns.MergeTree.ValueType) -> int:
    """Returns the layer of one of the trees of the merge into `target`."""
    merge = target.merge
    layers = {
        ns.MERGE_TREE_BASE: merge.base_layer,
        ns.MERGE_TREE_SOURCE: merge.clone_layer,
        ns.MERGE_TREE_TARGET: merge.staged.layer,
    }
    if tree not in layers:
        raise InvalidArgument(f"a merge has no tree {tree}")
    return layers[tree]


def diff_page(diff: Diff, query: ns.ReadOperation, limit: int, result: ns.OperationResult) -> int:
    """Fills in the page of differences that follows the query's cursor. Returns the work done."""
    nbytes = 0
    for position, difference in diff.walk(query.cursor):
        if difference is not None:
            path, before, after, is_renamed = difference
            described = result.differences.add(path=path.decode(), is_renamed=is_renamed)
            for node, entry in ((before, described.before), (after, described.after)):
                if node is not None:
                    node.describe(entry)
            if before and after:
                described.fields.extend(changed_fields(before.inode, after.inode))
            nbytes += described.ByteSize()
        if len(result.differences) == limit or nbytes > _PAGE_BYTES_MAX or diff.work > _WORK_MAX:
            result.cursor = position
            break
    return diff.work


def find_in_base(reader: Reader, state: ns.VolumeRecord, path: bytes) -> Node:
    """Returns a file as it is in the base of a clone. Raises NotFound, Expired.

    A base does not keep the data of large files, nor any below level 11. Such content is available
    only if the origin still has it.
    """
    clone = clone_of(reader, state)
    node = tree_of(reader, base_of(reader, clone, state).layer, clone).find_file(path)
    if not node.inode.dropped_digest:
        return node
    if (origin := catalog.volume_of_id(reader, clone.origin_id)) is not None:
        found = tree_of(reader, origin.layer, origin).exact(path)
        if found is not None and content_digest(found.inode) == node.inode.dropped_digest:
            node.inode.inline, node.inode.extents = found.inode.inline, found.inode.extents
            return node
    raise Expired(
        f"the earlier content of {node.quoted} is no longer stored, because the origin has changed "
        "it too"
    )
